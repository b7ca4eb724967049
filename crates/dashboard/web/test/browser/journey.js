// A user's way through the dashboard, against a real cluster. The end-to-end test `dashboard` runs it.

import assert from "node:assert/strict";
import { once } from "node:events";
import { request } from "node:http";
import { browser, corten, eventually, kubectl, openPage, startDashboard, userOf } from "./harness.js";
import { MARKED_OBJECTS, MARKED_WIDGET, MARKUP, SHOP, TWO_CONTAINERS } from "./manifests.js";

const field = (object, path) => kubectl(`get ${object} -o jsonpath={${path}}`);
const untilField = (object, path, expected) => eventually(() => assert.equal(field(object, path), expected));
const MODE = ".spec.template.spec.containers[0].env[0].value";

const dashboard = await startDashboard("--port=0");
const page = await openPage(dashboard.link);
const { button, visit, sees, follows, confirms, step } = userOf(page);
const untilRows = (count) =>
  eventually(async () => assert.equal(await page.locator("tbody a:not(.soft)").count(), count));

async function editYaml(from, to) {
  const editor = page.getByLabel("YAML", { exact: true });
  await editor.fill((await editor.inputValue()).replace(from, to));
  await button("Review changes").click();
}

await step("the link works once", async () => {
  await sees("No problems found");
  await sees("1 of 1 ready");
  assert.doesNotMatch(page.url(), /code=/);
  const other = await openPage(dashboard.link);
  await userOf(other).sees("This link has been used already");
  await other.close();
});

await step("deploy from YAML, after a syntax error", async () => {
  await follows("Create");
  await page.getByLabel("YAML", { exact: true }).fill("kind: [");
  await button("Create").click();
  await sees(/line \d/, "[role=alert]");
  await page.getByLabel("YAML", { exact: true }).fill(SHOP);
  await button("Dry run").click();
  await sees("Service shop can be created");
  assert.equal(kubectl("get deployments -o name"), "");
  await button("Create").click();
  await follows("Deployment shop");
  await sees("2/2");
  await follows("Related");
  await sees("Service", ".graph");
  await sees("Node", ".graph");
  await follows("Events");
  await sees("ScalingReplicaSet");
});

await step("read the logs of both pods, and use the terminal", async () => {
  await follows("Logs");
  await eventually(async () => assert.equal(await page.getByText(/started shop-/).count(), 2));
  await sees("slow request path=/cart");
  await page.getByLabel("Search the log").fill("/CART");
  await sees("2 of 4 lines");
  await follows("Terminal");
  const terminal = page.frameLocator("iframe");
  await terminal.getByText("/ #").first().waitFor();
  await terminal.getByRole("textbox").pressSequentially("echo $((6 * 7))$MODE\n");
  await terminal.getByText("42healthy").waitFor();
});

await step("a terminal whose pod is deleted says so, and opens no other by itself", async () => {
  const pod = await page.getByLabel("Pod", { exact: true }).inputValue();
  kubectl(`delete pod ${pod}`);
  await sees(`Pod ${pod} is gone`);
  await page.frameLocator("iframe").getByText("42healthy").waitFor();
  await page.getByRole("button", { name: "Open a terminal in shop-" }).click();
  await page.frameLocator("iframe").getByText("/ #").first().waitFor();
});

await step("break it with an edit, which is checked and shown as a diff first", async () => {
  await follows("YAML");
  await button("Edit").click();
  await editYaml("replicas:", "replicaz:");
  await sees(/unknown field .*replicaz/, "[role=alert]");
  await editYaml(/replicaz:([^]*)value: healthy/, "replicas:$1value: broken");
  await sees("value: broken", ".diff .added");
  assert.equal(field("deployment/shop", MODE), "healthy");
  await confirms("Apply");
  await page.getByLabel("YAML", { exact: true }).press("Control+Home");
  await sees("APIVersion defines the versioned schema", ".field-docs");
});

await step("see the cause and the previous log", async () => {
  await follows("Overview");
  await sees("unknown mode broken", ".problem");
  await sees("Fix", ".problem");
  await visit("deployments.apps/default/shop/logs?previous=1");
  await sees("unknown mode broken", ".log");
});

await step("undo", async () => {
  await follows("History");
  await sees("updated by corten-dashboard");
  await button("Undo this change").click();
  await sees("value: healthy", "dialog .added");
  await confirms("Undo");
  assert.equal(field("deployment/shop", MODE), "healthy");
  await follows("Overview");
  await sees("No problems found");
  await follows("All changes");
  await sees("updated by corten-dashboard");
  assert.equal(await page.locator(".change").getByText("ReplicaSet").count(), 0);
  await button("Include objects that controllers own").click();
  await sees("ReplicaSet", ".change");
  await follows("Overview");
  await page.getByRole("slider", { name: "Memory over time" }).waitFor();
});

await step("scale, restart and roll back", async () => {
  await visit("deployments.apps/default/shop");
  await button("Scale").click();
  await page.getByLabel("Replicas").waitFor();
  await page.keyboard.type("1");
  await confirms("Scale");
  assert.equal(field("deployment/shop", ".spec.replicas"), "1");
  await button("Restart").click();
  await confirms("Restart");
  assert.match(field("deployment/shop", ".spec.template.metadata"), /restartedAt/);
  kubectl("rollout status deployment/shop");
  await button("Roll back").click();
  await confirms("Roll back");
  assert.doesNotMatch(field("deployment/shop", ".spec.template.metadata"), /restartedAt|pod-template-hash/);
});

await step("a drain waits for a budget; uncordon", async () => {
  kubectl("rollout status deployment/shop");
  kubectl("create poddisruptionbudget shop --selector=app=shop --min-available=1");
  const node = field("nodes", ".items[0].metadata.name");
  await visit(`nodes/-/${node}/related`);
  await page.locator(".graph-node", { hasText: "ReplicaSet in default" }).first().click();
  await sees("Containers");
  await visit(`nodes/-/${node}`);
  await button("Drain").click();
  await eventually(() => assert.equal(kubectl("get pods -o name").split("\n").length, 1));
  await confirms("Drain");
  await sees("disruption budget", "[aria-label=Drain]");
  kubectl("delete poddisruptionbudget shop");
  await sees("The node is drained");
  assert.equal(kubectl(`get pods --field-selector=spec.nodeName=${node} -o name`), "");
  await button("Uncordon").click();
  await confirms("Uncordon");
  await untilField("deployment/shop", ".status.readyReplicas", "1");
});

await step("delete, and bring it back", async () => {
  await visit("services/default/shop");
  await button("Delete").click();
  await confirms("Delete");
  assert.equal(kubectl("get service/shop --ignore-not-found"), "");
  await visit("services/default/shop/history");
  await sees("deleted", ".change");
  await button("Undo this change").click();
  await confirms("Undo");
  assert.equal(field("service/shop", ".spec.selector.app"), "shop");
});

await step("an undo is refused if the object changes before it is confirmed", async () => {
  const set = (value) => kubectl(`patch configmap/race -p {"data":{"key":"${value}"}}`);
  kubectl("create configmap race --from-literal=key=first");
  set("second");
  await visit("configmaps/default/race/history");
  await button("Undo this change").click();
  await sees("key: first", "dialog .added");
  const title = await page.locator("dialog h2").innerText();
  assert.match(title, /^Undo revision \d+ of race/);
  // The object ends as it was, so only the revision tells the difference.
  ["third", "second"].forEach(set);
  await eventually(async () => assert.equal(await page.locator(".change").count(), 4));
  assert.equal(await page.locator("dialog h2").innerText(), title);
  await button("Undo", page.getByRole("dialog")).click();
  await sees("its latest change is revision", "dialog [role=alert]");
  assert.equal(field("configmap/race", ".data.key"), "second");
  await confirms("Cancel");
});

await step("an action does not reach an object that has taken the name of the one shown", async () => {
  const create = () => kubectl("create deployment twin --image=none --replicas=0");
  create();
  await visit("deployments.apps/default/twin");
  await button("Scale").click();
  await page.getByLabel("Replicas").fill("7");
  await page.route("**/twin/scale", (route) => {
    kubectl("delete deployment twin");
    create();
    return route.continue();
  });
  const response = page.waitForResponse("**/twin/scale");
  await button("Scale", page.getByRole("dialog")).click();
  assert.equal((await response).ok(), false);
  await page.unrouteAll();
  await page.getByRole("dialog").waitFor({ state: "detached" });
  assert.equal(field("deployment/twin", ".spec.replicas"), "0");
  kubectl("delete deployment twin");
});

await step("a pod's default container, missing references, and a successor with its name", async () => {
  const create = () => {
    kubectl("create -f -", TWO_CONTAINERS);
    kubectl("wait pod/two --for=condition=Ready --timeout=90s");
  };
  create();
  await visit("pods/default/two/logs");
  await sees("log of app");
  assert.equal(await page.getByLabel("Container").inputValue(), "app");
  await page.getByLabel("Container").selectOption("All containers");
  await sees("log of proxy");
  await follows("Related");
  await sees("missing ConfigMap", ".graph");
  await eventually(async () => assert.equal(await page.locator(".graph-node:is(.missing, .unknown)").count(), 1));
  await follows("Terminal");
  const terminal = page.frameLocator("iframe");
  await terminal.getByText("/ #").first().waitFor();
  await terminal.getByRole("textbox").pressSequentially("echo in-$NAME\n");
  await terminal.getByText("in-app").waitFor();
  kubectl("delete pod two");
  create();
  await sees("Pod two is gone");
  await follows("Events");
  await sees("Scheduled");
  await eventually(async () => assert.equal(await page.getByText("Scheduled", { exact: true }).count(), 1));
  kubectl("delete pod two");
});

await step("Create follows the top bar, and puts failures and warnings first", async () => {
  kubectl("create namespace picked");
  await visit("-/create?ns=default");
  await page.getByTitle("Select namespaces").click();
  await page.getByRole("checkbox", { name: "picked", exact: true }).check();
  await page.keyboard.press("Escape");
  const secret = (name, data) => JSON.stringify({ apiVersion: "v1", kind: "Secret", metadata: { name }, data });
  const good = Array.from({ length: 8 }, (_, number) => secret(`s-${number}`, { key: btoa("text\n") }));
  const all = [...good, secret("plain", { key: "password" }), secret("Invalid", {})];
  await page.getByLabel("YAML", { exact: true }).fill(all.join("\n"));
  await button("Create").click();
  await sees("9 of 10 objects created, 1 failed");
  const notices = await page.locator(".outcomes .notice").allInnerTexts();
  assert.match(notices.slice(1, 4).join(), /^Secret Invalid: .*plain in picked,data.key is read as base64/);
  assert.equal(notices.length, 12);
  assert.equal(kubectl("get secrets --namespace=picked -o name").split("\n").length, 9);
  await page.getByLabel("YAML", { exact: true }).clear();
});

await step("a Secret warns of plain text under data, and that nothing can be undone", async () => {
  await visit("secrets/picked/s-0/yaml");
  await button("Show it").click();
  await button("Edit").click();
  await editYaml(/key: .*/, "key: password");
  await sees("data.key is read as base64", "dialog");
  await confirms("Cancel");
  await button("Cancel").click();
  await button("Delete").click();
  await sees("This cannot be undone", "dialog");
  await page.getByLabel("Type its name").fill("s-0");
  await confirms("Delete");
  assert.equal(kubectl("get secret/s-0 --namespace=picked --ignore-not-found"), "");
});

await step("a list is live, and its address holds namespaces, labels, search and order", async () => {
  const map = (namespace, number) =>
    JSON.stringify({
      apiVersion: "v1",
      kind: "ConfigMap",
      metadata: { namespace, name: `m-${number}`, labels: { number: `${number}` } },
    });
  for (const name of ["a", "b", "c"]) kubectl(`create namespace ${name}`);
  // More than the first page has.
  kubectl(
    "create -f -",
    [...Array.from({ length: 300 }, (_, number) => map("a", 100 + number)), map("b", 1), map("c", 2)].join("\n"),
  );
  await page.keyboard.press("g");
  await page.getByRole("combobox").fill("configm m-");
  await page.keyboard.press("Enter");
  await button("All namespaces").click();
  for (const name of ["a", "b"]) await page.getByRole("checkbox", { name, exact: true }).check();
  await page.keyboard.press("Escape");
  await page.locator("table[aria-rowcount='302']").waitFor();
  await page.locator(".table-viewport").evaluate((viewport) => viewport.scrollTo(0, viewport.scrollHeight));
  await sees("m-399");
  await button("Name").click();
  await button("Name").click();
  await page.getByLabel("Label selector").pressSequentially("number in (1,2,3,399)");
  await page.keyboard.press("Enter");
  await untilRows(2);
  await page.reload();
  kubectl("create -f -", map("b", 3));
  await untilRows(3);
  assert.deepEqual(await page.locator("tbody a").allInnerTexts(), ["m-399", "m-3", "m-1"]);
  await page.locator("tbody a").first().press("ArrowDown");
  await page.keyboard.press("Enter");
  await page.getByRole("heading", { name: "m-3", exact: true }).waitFor();
});

await step("markup from the cluster stays text, on every page", async () => {
  const create = (...objects) =>
    corten(
      ["kubectl", "create", "--field-manager", MARKUP, "-f", "-"],
      objects.map((one) => JSON.stringify(one)).join("\n"),
    );
  create(...MARKED_OBJECTS);
  await eventually(() => create(MARKED_WIDGET));
  const roles = "roles.rbac.authorization.k8s.io";
  for (const [path, within] of [
    ["widgets.example.com", "th"],
    ["widgets.example.com", "td"],
    ["widgets.example.com/default/marked", ".entries"],
    ["widgets.example.com/default/marked/yaml", ".field-docs"],
    ["configmaps/default/marked", ".annotation"],
    ["configmaps/default/marked", ".snippet"],
    ["configmaps/default/marked/events", ".entries"],
    ["configmaps/default/marked/history", ".diff"],
    ["configmaps/default/marked/yaml", ".editor pre"],
    ["pods/default/marked/logs", ".level"],
    ["pods/default/marked", ".container"],
    ["", ".problem"],
    ["events?q=injected", "td"],
    ["-/changes", ".object-link"],
    [`${roles}?ns=default`, "td"],
    [`${roles}/default/${encodeURIComponent(MARKUP)}`, "h1"],
    [encodeURIComponent(MARKUP), ".state"],
  ]) {
    await visit(path);
    await sees(MARKUP, within);
    assert.equal(await page.locator(".injected").count(), 0, path);
  }
  await visit("secrets/default/marked");
  await button("Show").waitFor();
  assert.equal(await page.locator(".snippet").innerText(), "••••••••");
  await button("Show").click();
  await sees(MARKUP, ".snippet");
});

await step("other pages cannot use the dashboard", async () => {
  const key = await page.evaluate(() => localStorage.getItem("corten.session"));
  const authorization = `Bearer ${key}`;
  const socket = {
    connection: "Upgrade",
    upgrade: "websocket",
    "sec-websocket-key": "a",
    "sec-websocket-protocol": `stream, session.${key}`,
  };
  const table = "/ui/table?path=/api/v1/pods";
  for (const [path, headers, expected] of [
    ["/k8s/api/v1/pods", { authorization }, 200],
    ["/k8s/api/v1/pods", {}, 401],
    ["/k8s/api/v1/pods", { authorization, host: "rebound.example" }, 403],
    ["/k8s/api/v1/pods", { authorization, origin: "http://127.0.0.1:1" }, 403],
    ["/k8s/api/v1/namespaces/default/services/shop/proxy/x", { authorization }, 403],
    ["/ui/yaml?path=/api/v1/namespaces/default/services/shop/proxy", { authorization }, 403],
    [table, { ...socket, origin: dashboard.origin }, 101],
    [table, { ...socket, origin: "http://other.example" }, 403],
    [table, { ...socket, origin: dashboard.origin, "sec-websocket-protocol": "stream" }, 401],
  ]) {
    const sent = request(dashboard.origin + path, { headers, agent: false }).end();
    const [response] = await Promise.race([once(sent, "response"), once(sent, "upgrade")]);
    response.socket.destroy();
    assert.equal(response.statusCode, expected, `${path} ${Object.keys(headers)}`);
  }
});

await step("a read-only user of a team is offered no action", async () => {
  kubectl("create serviceaccount reader");
  kubectl("create rolebinding reader --clusterrole=view --serviceaccount=default:reader");
  const team = await startDashboard("--listen=127.0.0.1:0");
  const readerPage = await openPage(`${team.origin}/#/deployments.apps/default/shop/yaml`);
  const reader = userOf(readerPage);
  for (const [token, result] of [
    ["wrong", "does not accept this token"],
    [kubectl("create token reader"), "kind: Deployment"],
  ]) {
    await readerPage.getByLabel("Token").fill(token);
    await reader.button("Sign in").click();
    await reader.sees(result);
  }
  await reader.sees("system:serviceaccount:default:reader");
  await reader.follows("Logs");
  await reader.sees("started shop-");
  for (const [tab, text] of [
    ["History", "corten-dashboard"],
    ["YAML", "kind: Deployment"],
  ]) {
    await reader.follows(tab);
    await reader.sees(text);
    await readerPage.waitForLoadState("networkidle");
    const offered = await readerPage.locator("button, a").allInnerTexts();
    assert.deepEqual(
      offered.filter((text) => /^(Scale|Restart|Roll back|Delete|Edit|Create|Terminal|Undo.*)$/.test(text)),
      [],
    );
  }
  await reader.follows("History");
  await reader.sees("only to users who may update or patch");
  assert.equal(await readerPage.locator(".diff, .change code").count(), 0);
  await reader.follows("Secrets");
  await reader.sees("You do not have access");
  const named = await readerPage.request.get(team.origin, { headers: { host: "rebound.example" } });
  assert.equal(named.status(), 403);
  await reader.button("Sign out").click();
  await readerPage.getByLabel("Token").waitFor();
  await readerPage.close();
  await team.stop();
});

await step("when a token expires, the sign-in page appears, and the next user finds no draft", async () => {
  const team = await startDashboard("--listen=127.0.0.1:0");
  const teamPage = await openPage(`${team.origin}/#/configmaps/default/race/yaml`);
  const user = userOf(teamPage);
  const editor = teamPage.getByLabel("YAML", { exact: true });
  const signIn = async (name) => {
    kubectl(`create serviceaccount ${name}`);
    kubectl(`create rolebinding ${name} --clusterrole=edit --serviceaccount=default:${name}`);
    await teamPage.getByLabel("Token").fill(kubectl(`create token ${name}`));
    await user.button("Sign in").click();
    await user.sees(`system:serviceaccount:default:${name}`);
  };
  // A token stops working with its account.
  const expire = (name, provoke) => {
    kubectl(`delete serviceaccount ${name}`);
    return eventually(async () => {
      await provoke();
      await teamPage.getByLabel("Token").waitFor({ timeout: 3000 });
    });
  };
  await signIn("first");
  await user.button("Edit").click();
  await editor.fill("an edit");
  await user.follows("Create");
  await user.button("Insert an example").click();
  await expire("first", () =>
    teamPage.evaluate('location.hash = location.hash === "#/pods" ? "/jobs.batch" : "/pods"'),
  );
  await signIn("second");
  await user.follows("Create");
  assert.equal(await editor.inputValue(), "");
  await user.visit("configmaps/default/race/yaml");
  await user.sees("Live, without managed fields");
  await expire("second", () => teamPage.reload());
  await teamPage.close();
  await team.stop();
});

await step("the page outlives a restart of the server, and hides history if there is none", async () => {
  await visit("configmaps?ns=c");
  await sees("m-2");
  corten(["stop"]);
  await sees("Disconnected.");
  await sees("m-2");
  corten(["up", "--detach", "--history-retention=0"]);
  kubectl("create configmap after-restart --namespace=c");
  await sees("after-restart");
  await page.getByText("Disconnected.").waitFor({ state: "detached" });
  await page.reload();
  await follows("m-2");
  await sees("Details");
  assert.equal(await page.getByRole("link", { name: /^(History|Changes)$/ }).count(), 0);
});

await step("a closed dashboard watches nothing, and a stopped one signs the page out", async () => {
  const watches = () =>
    kubectl("get --raw /metrics").match(
      /^apiserver_longrunning_requests\{.*resource="widgets",scope="namespace".*\} (\d+)$/m,
    )?.[1] ?? "0";
  await visit("widgets.example.com?ns=default");
  await eventually(() => assert.equal(watches(), "1"));
  await page.goto("about:blank");
  await eventually(() => assert.equal(watches(), "0"));
  await page.goto(`${dashboard.origin}/#/pods`);
  await sees("marked");
  await dashboard.stop();
  await sees("corten dashboard does not respond");
  const again = await startDashboard(`--port=${new URL(dashboard.origin).port}`);
  await sees("To sign in, open the link");
  await again.stop();
});

await browser.close();
