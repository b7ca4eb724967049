// The Helm pages, with releases that the real Helm has installed.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdirSync, mkdtempDisposableSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { gzipSync } from "node:zlib";
import { browser, eventually, kubectl, openPage, startDashboard, userOf } from "./harness.js";
import { signInWith } from "./team-user.js";

const RELEASES = Number(process.env.CORTEN_TEST_RELEASES);

using chart = mkdtempDisposableSync(`${tmpdir()}/chart`);
mkdirSync(`${chart.path}/templates`);
const write = (name, text) => writeFileSync(`${chart.path}/${name}`, text);
const setVersion = (version) =>
  write("Chart.yaml", `{apiVersion: v2, name: store, version: ${version}, appVersion: v7}`);
write("values.yaml", "greeting: hello\ndatabase: {user: shop, password: '', port: 5432}\n");
write("templates/NOTES.txt", "Open <b>{{ .Release.Name }}</b>.");
write(
  "templates/secret.yaml",
  `apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name }}-login
stringData:
  password: {{ .Values.database.password | quote }}
  {{ .Values.greeting }}: world
`,
);

function helm(words, variables) {
  const options = { encoding: "utf8", stdio: "pipe", env: { ...process.env, ...variables } };
  return execFileSync(process.env.CORTEN_TEST_HELM, words.replace("CHART", chart.path).split(" "), options);
}

const record = (namespace, name, version, status, release) => ({
  apiVersion: "v1",
  kind: "Secret",
  type: "helm.sh/release.v1",
  metadata: {
    namespace,
    name: `sh.helm.release.v1.${name}.v${version}`,
    labels: { owner: "helm", name, version: String(version), status },
  },
  data: { release: btoa(release) },
});
const create = (...items) => kubectl("create -f -", JSON.stringify({ apiVersion: "v1", kind: "List", items }));

const dashboard = await startDashboard("--port=0");
const page = await openPage(dashboard.link);
const { button, follows, sees, step, visit } = userOf(page);
const rowOf = (name) => page.getByRole("row").filter({ has: page.getByRole("link", { name, exact: true }) });
const hasRow = (name, cells) => eventually(async () => assert.match(await rowOf(name).innerText(), cells));

/** What the page has sent to the Helm endpoints, and received. */
const reads = [];
page.on("response", (response) => {
  const [, view] = response.url().split("/ui/helm/");
  if (view) reads.push({ view, records: response.request().postDataJSON(), text: response.text().catch(() => "") });
});

await step("releases of both drivers appear and change without a reload", async () => {
  await follows("Helm releases");
  await sees("Helm has installed nothing in this cluster");
  setVersion("1.0.0");
  helm("install web CHART -n shop --create-namespace --set database.password=first-secret");
  await hasRow("web", /shop\s+Deployed\s+store\s+1\.0\.0\s+v7\s+1\s/);
  setVersion("1.1.0");
  helm("upgrade web CHART -n shop --set database.password=second-secret,database.port=null");
  await hasRow("web", /Deployed\s+store\s+1\.1\.0\s+v7\s+2\s/);
  helm("install plain CHART -n shop", { HELM_DRIVER: "configmap" });
  await hasRow("plain", /Deployed\s+store\s+1\.1\.0/);
  helm("uninstall plain -n shop --keep-history", { HELM_DRIVER: "configmap" });
  await hasRow("plain", /Uninstalled/);
});

await step("a damaged and a huge record spoil only their own rows", async () => {
  const huge = gzipSync(Buffer.alloc(100 << 20, " ")).toString("base64");
  create(record("shop", "damaged", 1, "deployed", "H4sIAAAA"), record("shop", "huge", 1, "pending-install", huge));
  await hasRow("damaged", /Unreadable record/);
  await hasRow("huge", /Pending install\s+Unreadable record/);
  await hasRow("web", /store/);
  await follows("huge");
  await sees("sh.helm.release.v1.huge.v1 cannot be read: it decompresses to more than 64 MiB");
  await page.goBack();
});

await step("a release names its HelmChart, notes and objects", async () => {
  // Corten's controller leaves a HelmChart that another one has claimed.
  const annotations = { "helmcharts.cattle.io/managed-by": "another" };
  const metadata = { namespace: "kube-system", name: "web", annotations };
  const spec = { chart: "store", targetNamespace: "shop" };
  await eventually(() => create({ apiVersion: "helm.cattle.io/v1", kind: "HelmChart", metadata, spec }));
  await hasRow("web", /HelmChart in kube-system/);
  await follows("web");
  await sees("Notes may contain passwords");
  assert.doesNotMatch((await Promise.all(reads.map(({ text }) => text))).join(), /Open </);
  await button("Show the notes").click();
  await sees("Open <b>web</b>.");
  await sees("HelmChart web");
  await follows("Secret web-login");
  await sees("web-login", "h1");
  await page.goBack();
});

await step("values reach the page only when asked for, and are what helm prints", async () => {
  await follows("Values");
  await sees("Values may contain passwords");
  assert.doesNotMatch((await Promise.all(reads.map(({ text }) => text))).join(), /-secret/);
  await button("Show the values").click();
  const shows = (text) => eventually(async () => assert.equal(await page.getByLabel("YAML").inputValue(), text));
  await shows(helm("get values web -n shop -o yaml"));
  await button("With the chart's defaults").click();
  await shows(helm("get values web -n shop --all -o yaml"));
});

await step("the history compares revisions, and keeps the comparison when one is added", async () => {
  await follows("History");
  await sees(/Superseded store 1\.0\.0/);
  await button("Show the differences").click();
  await sees("password: first-secret", "[aria-label=Values] .removed");
  await sees('password: "second-secret"', "[aria-label=Manifest] .added");
  assert.throws(() => helm("upgrade web CHART -n shop --set greeting=not/valid"));
  await sees("Failed", ".pill");
  await sees('Upgrade "web" failed');
  assert.equal(await page.getByLabel("To revision").inputValue(), "2");
  await page.getByLabel("To revision").selectOption("3");
  await sees("not/valid: world", "[aria-label=Manifest] .added");
});

await step("a user sees releases only with the permission to list their records", async () => {
  const team = await startDashboard("--listen=127.0.0.1:0");
  const viewer = await signInWith(team.origin, "viewer", { "get,list,watch": "pods,configmaps" }, "-/helm?ns=shop");
  await viewer.sees("plain", "table");
  await viewer.sees('cannot list resource "secrets"');
  assert.equal(await viewer.page.getByRole("link", { name: /^(Helm releases|web)$/ }).count(), 0);
  const body = [{ driver: "secret", namespace: "shop", name: "sh.helm.release.v1.web.v2" }];
  assert.equal(await viewer.calls("/ui/helm/values", { body }), 403);
  await viewer.page.close();
  const lister = await signInWith(team.origin, "lister", { "list,watch": "secrets" }, "-/helm/shop/web");
  await lister.sees("store 1.1.0");
  await lister.page.close();
  await team.stop();
});

await step(`of ${RELEASES} releases with ten revisions, only each latest one is read, once`, async () => {
  kubectl("create namespace many");
  const release = atob(kubectl("-n shop get secret sh.helm.release.v1.web.v2 -o jsonpath={.data.release}"));
  const revision = (name, version) => record("many", name, version, version < 10 ? "superseded" : "deployed", release);
  const revisions = (_, index) => Array.from({ length: 10 }, (_, earlier) => revision(`app-${index}`, earlier + 1));
  create(...Array.from({ length: RELEASES }, revisions).flat());
  reads.length = 0;
  const started = performance.now();
  await visit("-/helm?ns=many&q=store");
  await page.locator(`table[aria-rowcount="${RELEASES + 1}"]`).waitFor();
  console.log(`    all rows were complete after ${Math.round(performance.now() - started)} ms`);
  const names = reads.flatMap(({ records }) => records.map(({ name }) => name));
  assert.equal(names.length, RELEASES);
  assert.ok(names.every((name) => name.endsWith(".v10")));
});

await browser.close();
await dashboard.stop();
