// Pages follow the cluster without a reload, and keep what the user reads or types.

import assert from "node:assert/strict";
import { browser, eventually, kubectl, openPage, startDashboard, userOf } from "./harness.js";

const IMAGE = process.env.CORTEN_TEST_IMAGE;
const create = (...objects) => kubectl("create -f -", objects.map((one) => JSON.stringify(one)).join("\n"));
const configMap = (name, data, metadata) => ({
  apiVersion: "v1",
  kind: "ConfigMap",
  metadata: { name, ...metadata },
  data,
});
const podSpec = (script) => ({
  terminationGracePeriodSeconds: 0,
  containers: [{ name: "app", image: IMAGE, command: ["sh", "-c", `${script}; exec sleep 3600`] }],
});
const pod = (name, script = "true") => ({ apiVersion: "v1", kind: "Pod", metadata: { name }, spec: podSpec(script) });
const crd = (plural, kind, shortNames) => ({
  apiVersion: "apiextensions.k8s.io/v1",
  kind: "CustomResourceDefinition",
  metadata: { name: `${plural}.live.example` },
  spec: {
    group: "live.example",
    scope: "Namespaced",
    names: { kind, plural, shortNames },
    versions: [
      {
        name: "v1",
        served: true,
        storage: true,
        schema: { openAPIV3Schema: { type: "object", properties: { colour: { type: "string" } } } },
      },
    ],
  },
});

/** The page polls when the user returns to it, so that a test need not wait for the next interval. */
const afterReturning = (page, check) =>
  eventually(async () => {
    await page.evaluate('dispatchEvent(new Event("focus"))');
    await check();
  });
const untilCount = (locator, count) =>
  afterReturning(locator.page(), async () => assert.equal(await locator.count(), count));

const LONG_NAMES = ["shop-database-primary-node-0", "shop-database-replica-node-0", `wide-${"m".repeat(58)}`];
create(
  pod("talker", `seq 200; echo '{"level":"error","msg":"failed","status":500}'; echo '{"status":200}'`),
  ...LONG_NAMES.map((name) => pod(name)),
  {
    apiVersion: "apps/v1",
    kind: "Deployment",
    metadata: { name: "web" },
    spec: {
      selector: { matchLabels: { app: "web" } },
      template: { metadata: { labels: { app: "web" } }, spec: podSpec("echo started $HOSTNAME") },
    },
  },
);

const [dashboard, team] = await Promise.all([startDashboard("--port=0"), startDashboard("--listen=127.0.0.1:0")]);
const page = await openPage(dashboard.link);
const { button, visit, sees, follows, confirms, step } = userOf(page);
const editor = page.getByLabel("YAML", { exact: true });
const scrollTop = (selector) => page.locator(selector).evaluate((element) => element.scrollTop);
const scrollTo = (selector, top) =>
  page.locator(selector).evaluate((element, top) => {
    element.scrollTo({ top });
    return new Promise((resolve) => element.addEventListener("scroll", () => resolve()));
  }, top);

/** Signs a new service account in, after `grant` has given it its roles. */
async function signIn(namespace, name, grant) {
  kubectl(`create serviceaccount ${name} --namespace=${namespace}`);
  grant(`--serviceaccount=${namespace}:${name}`);
  const page = await openPage(team.origin);
  await page.getByLabel("Token").fill(kubectl(`create token ${name} --namespace=${namespace}`));
  await page.getByLabel("Token").press("Enter");
  const landsIn = (namespace) => page.getByTitle("Select namespaces").getByText(namespace, { exact: true }).waitFor();
  return { ...userOf(page), page, landsIn };
}

// A watch is authorized again only when it is renewed, so the other steps run before the last one checks this.
const leaver = await signIn("default", "leaver", (subject) =>
  kubectl(`create rolebinding leaver --clusterrole=view ${subject}`),
);
await leaver.follows("Deployments");
await leaver.sees("web", "tbody");
const secondTab = await leaver.page.context().newPage();
await secondTab.goto(new URL("#/", leaver.page.url()).href);
const leaversOverview = userOf(secondTab);
await leaversOverview.sees(/of \d+ ready/, ".tiles");
kubectl("delete rolebinding leaver");

await step("a log search finds what is shown", async () => {
  await sees("Overview", "main");
  kubectl("wait pods --all --for=condition=Ready --timeout=120s");
  await visit("pods/default/talker/logs");
  await page.getByLabel("Search the log").fill("failed status=500");
  await sees("1 of 202 lines");
  assert.equal((await page.locator(".log mark").allTextContents()).join(""), "failed status=500");
});

await step("a log's search, lines and place, and a terminal's shell, survive a visit to another tab", async () => {
  await follows("Terminal");
  const terminal = page.frameLocator("iframe");
  await terminal.getByText("/ #").first().waitFor();
  await terminal.getByRole("textbox").pressSequentially("KEPT=$((6 * 7)); echo set$KEPT\n");
  await terminal.getByText("set42").waitFor();
  await follows("Logs");
  await sees("1 of 202 lines");
  await page.getByLabel("Search the log").clear();
  await sees(/^202 lines/);
  await scrollTo(".log", 500);
  await follows("Terminal");
  await terminal.getByRole("textbox").pressSequentially("echo still$KEPT\n");
  await terminal.getByText("still42").waitFor();
  await follows("Logs");
  await sees(/^202 lines/);
  assert.equal(await scrollTop(".log"), 500);
});

await step("a deleted pod's page keeps its log and its other tabs, and offers no action", async () => {
  await button("Delete").waitFor();
  kubectl("delete pod talker");
  await sees("Pod talker has been deleted");
  await sees("failed status=500", ".log");
  assert.equal(await scrollTop(".log"), 500);
  for (const [tab, text] of [
    ["Summary", IMAGE],
    ["Related", "missing Pod"],
    ["Events", "Scheduled"],
    ["YAML", "Its last state"],
  ]) {
    await follows(tab);
    await sees(text, "main");
    assert.equal(await page.getByRole("button", { name: /^(Delete|Edit)$/ }).count(), 0);
  }
  assert.match(await editor.inputValue(), /name: talker/);
  create(pod("talker", "echo successor"));
  await sees("This is a new one with its name");
  await follows("Logs");
  await button("Follow").click();
  await sees("successor", ".log");
  await sees(/^203 lines/);
});

await step("Roll back shows a diff, and keeps the choice while its list grows", async () => {
  kubectl("set env deployment/web MODE=second");
  await visit("deployments.apps/default/web");
  await button("Roll back").click();
  await sees("value: second", "dialog .removed");
  kubectl("set env deployment/web MODE=third");
  await sees("value: third", "dialog .removed");
  assert.equal(await page.getByRole("radio", { name: "Revision 2" }).isChecked(), false);
  await page.getByRole("radio", { name: "Revision 2" }).check();
  await sees("value: second", "dialog .added");
  await confirms("Roll back");
  assert.match(kubectl("get deployment/web -o jsonpath={..env}"), /second/);
});

await step("a workload's log stays after its last pod", async () => {
  kubectl("rollout status deployment/web");
  await follows("Logs");
  await sees("started web-", ".log");
  kubectl("scale deployment/web --replicas=0");
  await sees("No pod is left");
  await sees("started web-", ".log");
});

await step("a graph shows whole names", async () => {
  await visit(`nodes/-/${kubectl("get nodes -o jsonpath={.items[0].metadata.name}")}/related`);
  for (const name of LONG_NAMES) await sees(name, ".graph");
  const boxes = await page.locator(".graph-node").evaluateAll((nodes) =>
    nodes.map((node) => ({
      ...node.getBoundingClientRect().toJSON(),
      isCut: [node, ...node.children].some(
        (one) => one.scrollWidth > one.clientWidth || one.scrollHeight > one.clientHeight,
      ),
    })),
  );
  for (const box of boxes) {
    const overlapping = boxes.filter(({ x, top, bottom }) => x === box.x && top < box.bottom && bottom > box.top);
    assert.deepEqual([box.isCut, overlapping.length], [false, 1]);
  }
});

await step("a CRD comes, changes its columns and goes; Go to knows short names", async () => {
  const group = page.getByRole("navigation", { name: "Main" }).getByText("live.example");
  create(crd("gadgets", "Gadget", ["gd"]));
  // This once, the interval alone must do.
  await group.waitFor();
  create({ apiVersion: "live.example/v1", kind: "Gadget", metadata: { name: "first" }, colour: "mauve" });
  for (const [typed, title] of [
    ["svc", "Services"],
    ["PVC", "PersistentVolumeClaims"],
    ["no", "Nodes"],
    ["networkpolicy", "NetworkPolicies"],
    ["gd", "Gadgets"],
  ]) {
    await page.keyboard.press("g");
    await page.getByRole("combobox").fill(typed);
    await page.keyboard.press("Enter");
    await page.getByRole("heading", { name: title, exact: true }).waitFor();
  }
  await sees("first", "tbody");
  const value = [{ name: "Colour", type: "string", jsonPath: ".colour" }];
  const patch = JSON.stringify([{ op: "add", path: "/spec/versions/0/additionalPrinterColumns", value }]);
  kubectl(`patch crd/gadgets.live.example --type=json -p ${patch}`);
  await sees("Colour", "thead");
  await follows("first");
  await sees("mauve", ".facts");
  kubectl("delete crd/gadgets.live.example");
  await untilCount(group, 0);
  await sees("Gadget first has been deleted");
  await sees("mauve", ".facts");
});

await step("Create tries again only what has failed", async () => {
  const generated = configMap(undefined, {}, { generateName: "generated-", labels: { generated: "yes" } });
  const fill = (...objects) => editor.fill(objects.map((one) => JSON.stringify(one)).join("\n"));
  await follows("Create");
  await fill(configMap("one"), configMap("removed"), generated, generated, configMap("Invalid"));
  await button("Create").click();
  await sees("4 of 5 objects created, 1 failed");
  kubectl("delete configmap removed");
  await follows("Pods");
  await follows("New objects");
  await sees("1 failed");
  await fill(configMap("valid"), configMap("one"), configMap("removed"), generated, generated);
  await button("Create").click();
  await sees("5 of 5 objects created");
  assert.equal(await page.getByText("in default earlier").count(), 3);
  assert.equal(kubectl("get configmaps -l generated -o name").split("\n").length, 2);
  kubectl("get configmaps valid removed");
  await page.getByText("Unsaved drafts").waitFor({ state: "detached" });
});

const selectedText = () => editor.evaluate((area) => area.value.slice(area.selectionStart, area.selectionEnd));

await step("YAML follows the object, and keeps the selection, the focus and the place", async () => {
  create(configMap("long", Object.fromEntries(Array.from({ length: 100 }, (_, at) => [`key-${100 + at}`, "text"]))));
  await visit("configmaps/default/long/yaml");
  await editor.focus();
  await editor.evaluate((area) =>
    area.setSelectionRange(area.value.indexOf("key-130"), area.value.indexOf("key-130") + 7),
  );
  await scrollTo(".editor", 400);
  kubectl('patch configmap/long -p {"data":{"added":"above"}}');
  await sees("above", ".editor");
  assert.equal(await selectedText(), "key-130");
  assert.equal(await page.locator("textarea:focus").count(), 1);
  assert.ok((await scrollTop(".editor")) >= 400);
  const top = await scrollTop(".editor");
  await follows("Summary");
  await sees("Details");
  await follows("YAML");
  await editor.waitFor();
  assert.deepEqual([await selectedText(), await scrollTop(".editor")], ["key-130", top]);
});

await step("a failed refresh keeps the data and an open dialog", async () => {
  await button("Delete").click();
  await page.route("**/ui/yaml*", (route) => route.fulfill({ status: 500, json: { message: "the store is busy" } }));
  kubectl("label configmap/long a=1");
  await sees("out of date: the store is busy");
  assert.match(await editor.inputValue(), /key-130/);
  await page.unroute("**/ui/yaml*");
  await untilCount(page.getByText("the store is busy"), 0);
  assert.match(await editor.inputValue(), /a: "1"/);
  await confirms("Cancel");
});

await step(
  "a draft outlives an outage, a change of namespace and its object, and guards the browser's tab",
  async () => {
    const isGuarded = () => page.evaluate('!dispatchEvent(new Event("beforeunload", { cancelable: true }))');
    assert.equal(await isGuarded(), false);
    await button("Edit").click();
    await editor.fill("my ");
    await page.route("**/k8s/**", (route) => route.abort());
    await untilCount(page.getByText("Disconnected."), 1);
    await page.unroute("**/k8s/**");
    await untilCount(page.getByText("Disconnected."), 0);
    await page.keyboard.type("draft");
    await page.getByTitle("Select namespaces").click();
    kubectl("create namespace shop");
    await page.getByRole("checkbox", { name: "shop", exact: true }).check();
    await page.keyboard.press("Escape");
    kubectl("label configmap/long b=2");
    await sees("has changed since you began");
    kubectl("delete configmap/long");
    await sees("this edit cannot be applied");
    await follows("Pods");
    await follows("Edit of long");
    assert.deepEqual([await editor.inputValue(), await isGuarded()], ["my draft", true]);
    await button("Cancel").click();
    assert.equal(await isGuarded(), false);
  },
);

await step("a list keeps its rows in view, through new rows and a visit to one of them", async () => {
  const inShop = (name) => configMap(name, {}, { namespace: "shop", labels: { row: "yes" } });
  create(...Array.from({ length: 60 }, (_, at) => inShop(`row-${100 + at}`)));
  await visit("configmaps?ns=shop");
  await page.getByLabel("Label selector").fill("row=yes");
  await page.keyboard.press("Enter");
  await page.locator("table[aria-rowcount='61']").waitFor();
  assert.equal(await page.locator("input[aria-label='Label selector']:focus").count(), 1);
  await scrollTo(".table-viewport", 800);
  const row = page.getByRole("link", { name: "row-125" });
  const { y } = await row.boundingBox();
  create(inShop("above-1"), inShop("above-2"));
  await page.locator("table[aria-rowcount='63']").waitFor();
  assert.equal((await row.boundingBox()).y, y);
  await row.click();
  await sees("Details");
  await page.goBack();
  await page.locator("table[aria-rowcount='63']").waitFor();
  assert.equal((await row.boundingBox()).y, y);
});

const grantInShop = (name, role, subject) =>
  kubectl(`create rolebinding ${name} --namespace=shop --clusterrole=${role} ${subject}`);

await step("a user lands in the account's own namespace, and sees roles and CRDs come and go", async () => {
  const user = await signIn("shop", "own", (subject) => grantInShop("own", "view", subject));
  await user.landsIn("shop");
  await user.visit("configmaps/shop/row-100");
  await user.sees("Details");
  grantInShop("own-edit", "edit", "--serviceaccount=shop:own");
  create(crd("gizmos", "Gizmo"));
  for (const offered of [
    user.button("Delete"),
    user.page.getByRole("link", { name: "Create" }),
    user.page.getByText("live.example"),
  ])
    await untilCount(offered, 1);
  kubectl("delete rolebinding own-edit --namespace=shop");
  await untilCount(user.button("Delete"), 0);
  await user.follows("Secrets");
  await user.sees("You do not have access");
  grantInShop("own-edit", "edit", "--serviceaccount=shop:own");
  await untilCount(user.page.getByText("No Secrets"), 1);
  kubectl("create clusterrolebinding own --clusterrole=view --serviceaccount=shop:own");
  await untilCount(user.page.getByText("All namespaces"), 1);
  await user.page.close();
});

await step("a user who may list namespaces lands in the one with rights", async () => {
  kubectl("create clusterrole namespaces --verb=list --resource=namespaces");
  const user = await signIn("default", "lister", (subject) => {
    kubectl(`create clusterrolebinding lister --clusterrole=namespaces ${subject}`);
    grantInShop("lister", "view", subject);
  });
  await user.landsIn("shop");
  await user.page.close();
});

await step("any other user is asked for the namespace, once", async () => {
  const user = await signIn("default", "guest", (subject) => grantInShop("guest", "view", subject));
  await user.sees("Which namespace do you work in?");
  const field = user.page.getByRole("textbox", { name: "Namespace" });
  await field.fill("shpo");
  await field.press("Enter");
  await user.sees("no rights in a namespace named shpo");
  await field.fill(" Shop ");
  await field.press("Enter");
  await user.landsIn("shop");
  await user.page.reload();
  await user.landsIn("shop");
  await user.sees("Overview", "main");
  await user.page.close();
});

await step("a pod on a node that is down does not count as healthy", async () => {
  const setStatus = (object, status) =>
    kubectl(`patch ${object} --subresource=status --type=merge -p ${JSON.stringify({ status })}`);
  kubectl("create namespace stranded");
  create({ apiVersion: "v1", kind: "Node", metadata: { name: "gone" } });
  setStatus("node/gone", { conditions: [{ type: "Ready", status: "True" }] });
  const spec = { nodeName: "gone", containers: [{ name: "app", image: "app" }], tolerations: [{ operator: "Exists" }] };
  await eventually(() =>
    create({ apiVersion: "v1", kind: "Pod", metadata: { name: "left", namespace: "stranded" }, spec }),
  );
  const container = { name: "app", image: "app", imageID: "", ready: true, restartCount: 0, state: { running: {} } };
  setStatus("pod/left --namespace=stranded", { phase: "Running", containerStatuses: [container] });
  await visit("?ns=stranded");
  await sees("1 of 1 healthy", ".tiles");
  setStatus("node/gone", { conditions: [{ type: "Ready", status: "Unknown" }] });
  await sees("0 of 1 healthy", ".tiles");
});

await step("a list says when its role has been taken away, and keeps its rows", async () => {
  await leaver.sees(/out of date: .*forbidden/);
  await leaver.sees("web", "tbody");
  await leaversOverview.sees("(out of date)", ".tiles");
});

await step("signing out asks before it discards a draft", async () => {
  await follows("Create");
  await editor.fill("unfinished");
  await button("Sign out").click();
  await sees("discards these: New objects", "dialog");
  await confirms("Cancel");
  assert.equal(await editor.inputValue(), "unfinished");
  await button("Sign out").click();
  await button("Sign out", page.getByRole("dialog")).click();
  await sees("To sign in, open the link");
});

await Promise.all([dashboard.stop(), team.stop()]);
await browser.close();
