// The users of `corten user`: their roles, a new one with its kubeconfig, and their removal.

import { useState } from "preact/hooks";
import { Confirm } from "../components/dialog.js";
import { Empty, Notice, loaded } from "../components/states.js";
import { Age, Card } from "../components/widgets.js";
import { withValue } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { cluster } from "../lib/session.js";
import { administer, useMay } from "./access.js";
import { Labelled, Records, usePoll } from "./parts.js";

/** @typedef {{name: string, created: string, bindings: {role: string, namespace: string | null}[]}} User */
/** @typedef {{name: string, kubeconfig: string}} NewUser */

const ROLES = new Map([
  ["view", "Reads most objects, but not Secrets."],
  ["edit", "Changes most objects, reads Secrets, and opens terminals."],
  ["admin", "Changes most objects, reads Secrets, and gives roles to others."],
  ["cluster-admin", "Does everything."],
]);

/** @param {NewUser} user */
function download({ name, kubeconfig }) {
  const href = URL.createObjectURL(new Blob([kubeconfig], { type: "application/octet-stream" }));
  Object.assign(document.createElement("a"), { href, download: `${name}.conf` }).click();
  URL.revokeObjectURL(href);
}

/** @param {User} user */
function rolesOf({ bindings }) {
  return bindings.map(({ role, namespace }) => `${role} in ${namespace ?? "the whole cluster"}`).join(", ") || "None";
}

/** @param {{done: (user: NewUser) => void, close: () => void}} props */
function AddUser({ done, close }) {
  const [name, setName] = useState("");
  const [role, setRole] = useState("view");
  const [namespace, setNamespace] = useState("");
  const [isEverywhere, setEverywhere] = useState(false);
  const isComplete = name.trim() && role.trim() && (isEverywhere || namespace.trim());
  const act = async () => {
    const body = { name: name.trim(), role: role.trim(), namespace: isEverywhere ? undefined : namespace.trim() };
    const user = await administer("users", { body });
    // At once, since it is the only copy, and the page may be left.
    download(user);
    done(user);
    return `Added ${user.name}`;
  };
  const plain = { autocapitalize: "off", spellcheck: false };
  return html`<${Confirm} title="Add a user" verb="Add" disabled=${!isComplete} act=${act} close=${close}>
    <${Labelled} label="Name"><input ...${plain} value=${name} onInput=${withValue(setName)} /><//>
    <${Labelled} label="Role"><input ...${plain} list="roles" value=${role} onInput=${withValue(setRole)} /><//>
    <datalist id="roles">${[...ROLES.keys()].map((role) => html`<option value=${role} />`)}</datalist>
    <p class="muted">${ROLES.get(role.trim()) ?? "view, edit, admin, cluster-admin, or a role of your own."}</p>
    <${Labelled} label="Namespace">
      <input ...${plain} value=${namespace} disabled=${isEverywhere} onInput=${withValue(setNamespace)} />
    <//>
    <label><input type="checkbox" checked=${isEverywhere} onChange=${() => setEverywhere(!isEverywhere)} />${" "}
      In the whole cluster</label>
  <//>`;
}

/** @param {{user: User, done: () => void, close: () => void}} props */
function RemoveUser({ user, done, close }) {
  const act = async () => {
    await administer(`users/${encodeURIComponent(user.name)}`, { method: "DELETE" });
    done();
    return `Removed ${user.name}`;
  };
  return html`<${Confirm} title="Remove ${user.name}?" verb="Remove" danger act=${act} close=${close}>
    <p>The token stops working, its open streams end, and the name leaves every role binding.</p>
    <p class="muted">Roles: ${rolesOf(user)}</p>
    ${user.name === cluster.value.user && html`<${Notice}>This is you. You will be signed out.<//>`}
  <//>`;
}

/** @param {{user: NewUser, hide: () => void}} props */
function KubeconfigCard({ user, hide }) {
  return html`<${Card} title="The kubeconfig of ${user.name}" aside=${html`<button onClick=${hide}>Hide</button>`}>
    <div class="card-body">
      <p>Your browser has downloaded <code>${user.name}.conf</code>. Send it to ${user.name} in a safe way.</p>
      <p class="muted">The cluster keeps no copy, so it is gone from here once you leave this tab.</p>
      <div class="actions"><button onClick=${() => download(user)}>Download again</button></div>
    </div>
  <//>`;
}

export function Users() {
  const users = usePoll("users", 3000);
  const [mayAdd, mayRemove] = [useMay("create", "users"), useMay("delete", "users")];
  const [isAdding, setAdding] = useState(false);
  const [added, setAdded] = useState(/** @type {NewUser[]} */ ([]));
  const [leaving, setLeaving] = useState(/** @type {User | undefined} */ (undefined));
  /** @param {string} name */
  const forget = (name) => setAdded((added) => added.filter((user) => user.name !== name));
  /** @param {NewUser} user */
  const remember = (user) => {
    setAdded((added) => [user, ...added]);
    users.reload();
  };
  /** @param {User} user */
  const row = (user) => {
    const remove = html`<button class="danger" aria-label="Remove ${user.name}" onClick=${() => setLeaving(user)}>Remove</button>`;
    const cells = [
      html`<strong>${user.name}</strong>`,
      rolesOf(user),
      html`<${Age} time=${user.created} />`,
      mayRemove && remove,
    ];
    return { key: user.name, cells };
  };
  const removed = () => {
    forget(leaving?.name ?? "");
    users.reload();
  };
  const add = mayAdd && html`<button onClick=${() => setAdding(true)}>Add a user</button>`;
  return html`
    ${added.map((user) => html`<${KubeconfigCard} key=${user.name} user=${user} hide=${() => forget(user.name)} />`)}
    ${loaded(
      users,
      ({ items }) => html`<${Card} title="Users" aside=${add}>
        ${
          items.length
            ? html`<${Records} headings=${["Name", "Roles", "Age", ""]} rows=${items.map(row)} />`
            : html`<${Empty} title="No users yet">Each user gets a kubeconfig with a token of its own.<//>`
        }
      <//>`,
    )}
    ${isAdding && html`<${AddUser} done=${remember} close=${() => setAdding(false)} />`}
    ${leaving && html`<${RemoveUser} user=${leaving} done=${removed} close=${() => setLeaving(undefined)} />`}`;
}
