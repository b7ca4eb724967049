// A team's dashboard behind proxies: its ways to sign in, and the end of a session while a form is open.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { request } from "node:https";
import { browser, corten, eventually, faults, kubectl, openPage, startDashboard, userOf } from "./harness.js";
import { SHOP } from "./manifests.js";
import { testProvider } from "./team-oidc.js";
import { CA_FILE, DIRECTORY, issueCertificate, recipe, saveFile } from "./team-servers.js";
import { startNginx, verifyCertificate } from "./team-servers.js";

/** Browsers resolve it to loopback. */
const HOST = "ops.localhost";
const NGINX = `https://${HOST}:8444`;

kubectl("create namespace shop");
kubectl("create --namespace=shop -f -", SHOP.replace("replicas: 2", "replicas: 1"));
const addUser = (name) => corten(["user", "add", name, "--role=edit", "--namespace=shop"]);
const removeUser = (name) => corten(["user", "remove", name, "--yes"]);
const files = { alice: addUser("alice"), bob: addUser("bob") };

async function chooseFile(page, content) {
  const chooser = page.waitForEvent("filechooser");
  await userOf(page).button("Choose a kubeconfig").click();
  await (await chooser).setFiles({ name: "config", mimeType: "text/plain", buffer: Buffer.from(content) });
}

async function handOver(page, how, text) {
  await page.getByLabel("Token").evaluate(
    (field, [how, text]) => {
      const data = new DataTransfer();
      if (how === "drop") data.items.add(new File([text], "config"));
      else data.setData("text/plain", text);
      const options = { bubbles: true, cancelable: true, dataTransfer: data, clipboardData: data };
      field.dispatchEvent(new (how === "drop" ? DragEvent : ClipboardEvent)(how, options));
    },
    [how, text],
  );
}

async function runInTerminal(page, command, output) {
  const terminal = page.frameLocator("iframe");
  await terminal.getByText("/ #").first().waitFor();
  await terminal.getByRole("textbox").pressSequentially(`${command}\n`);
  await terminal.getByText(output).waitFor();
}

/** Each kind of WebSocket. It leaves the terminal open. */
async function useSockets(page, name) {
  const { visit, sees, follows } = userOf(page);
  await visit("configmaps");
  await sees("kube-root-ca.crt");
  kubectl(`create configmap ${name} --namespace=shop`);
  await sees(name);
  await visit("deployments.apps/shop/shop/logs");
  await sees("started shop-");
  await follows("Terminal");
  await runInTerminal(page, "echo $((6 * 7))$MODE", "42healthy");
  assert.ok(await page.locator(".brand img").evaluate((logo) => logo.naturalWidth > 0));
}

// The manual's location keeps the path. The others strip it, and send the dashboard's own Host.
const stripping = (path, port) =>
  recipe("nginx")
    .replace("/corten/", path)
    .replace("8765", `${port}/`)
    .replace(/.* Host .*/, "");
const locations = [stripping("/k8s/", 8766), stripping("= /k8s", 8766), stripping("/silent/", 8767)];
await startNginx(8444, HOST, `proxy_read_timeout 25s; ${recipe("nginx")} ${locations.join("")}`);
await startDashboard("--port=8766", `--public-url=${NGINX}/k8s`);
const idlePage = await openPage(`${NGINX}/k8s#/configmaps`);
const sockets = [];
idlePage.on("websocket", (socket) => sockets.push(socket));
let idleSockets, silentSocketClosed;

await userOf(idlePage).step("behind nginx, which strips the path; a dropped kubeconfig signs in", async () => {
  await idlePage.waitForURL(`${NGINX}/k8s/#/configmaps`);
  await handOver(idlePage, "drop", files.bob);
  await userOf(idlePage).sees("bob", ".user");
  await useSockets(idlePage, "through-nginx");
  // A socket that nothing keeps alive tells when nginx's timeout has passed.
  const switched = "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n";
  const silent = createServer().on("upgrade", (_, socket) => socket.write(switched));
  await once(silent.listen(8767, "127.0.0.1"), "listening");
  const options = {
    servername: HOST,
    ca: readFileSync(CA_FILE),
    headers: { connection: "Upgrade", upgrade: "websocket" },
  };
  const [, socket] = await once(request("https://127.0.0.1:8444/silent/", options).end(), "upgrade");
  silentSocketClosed = once(socket.resume(), "close");
  idleSockets = sockets.filter((socket) => !socket.isClosed());
});

const start = () => startDashboard("--port=8765", `--public-url=${NGINX}/corten/`);
let dashboard = await start();
const page = await idlePage.context().newPage();
page.on("pageerror", (error) => faults.push(error.stack));
const { button, visit, sees, follows, confirms, step } = userOf(page);
const editor = page.getByLabel("YAML", { exact: true });

await step("a dashboard under another path has a session of its own; other kubeconfigs are explained", async () => {
  await page.goto(`${NGINX}/corten`);
  for (const [file, message] of [
    ["kind: Pod", "not a kubeconfig"],
    [files.alice.replace(/token: .*/, "token: wrong"), "does not accept this kubeconfig"],
    [files.alice.replace(/token: .*/, `tokenFile: ${DIRECTORY}/token`), "token in another file"],
    ["#".repeat(2 << 20), "more than 1 MiB"],
  ]) {
    await chooseFile(page, file);
    await sees(message, "[role=alert]");
  }
  await chooseFile(page, Buffer.from(`\ufeff${files.alice.replaceAll("\n", "\r\n")}`, "utf16le"));
  await sees("alice", ".user");
  await visit("deployments.apps");
  await follows("shop");
  await userOf(idlePage).sees("bob", ".user");
});

await step("a removed user's page is hidden, and returns with its edit and dialog for the same user", async () => {
  await visit("deployments.apps/shop/shop/yaml");
  await button("Edit").click();
  await editor.fill(`${await editor.inputValue()}# unfinished\n`);
  await button("Scale").click();
  await page.getByLabel("Replicas").fill("7");
  removeUser("alice");
  await sees("Sign in as alice");
  assert.doesNotMatch(await page.locator("body").innerText(), /unfinished\n|shop|Replicas/);
  for (const key of ["Escape", "Escape", "g"]) await page.keyboard.press(key);
  await chooseFile(page, files.alice);
  await sees("does not accept this kubeconfig");
  await handOver(page, "paste", (files.alice = addUser("alice")));
  await page.getByRole("dialog").waitFor();
  await page.keyboard.type("0");
  assert.match(await page.getByLabel("Replicas").inputValue(), /^(70|07)$/);
  await confirms("Cancel");
  assert.match(await editor.inputValue(), /# unfinished\n$/);
  await button("Cancel").click();
});

await step("a form outlives a restart of the dashboard, and nothing is sent again by itself", async () => {
  await follows("Create");
  await editor.fill("{apiVersion: v1, kind: ConfigMap, metadata: {name: kept}}");
  await dashboard.stop();
  await button("Dry run").click();
  await sees("corten dashboard does not respond");
  dashboard = await start();
  await sees("Sign in as alice");
  await chooseFile(page, files.alice);
  await editor.waitFor();
  // This time, the write is the first request to find that the session has ended.
  await page.route("**/ui/create", async (route) => {
    await page.evaluate(async () => (await import("./src/lib/api.js")).request("/ui/session", { method: "DELETE" }));
    await route.continue();
  });
  await button("Create").click();
  await chooseFile(page, files.alice);
  await sees("Your session had ended, so this was not done");
  await page.unroute("**/ui/create");
  assert.equal(kubectl("get configmap/kept --namespace=shop --ignore-not-found"), "");
  await button("Create").click();
  await sees("Created");
});

await step("another user's sign-in, and Sign out, discard the forms of every tab", async () => {
  const tab = await page.context().newPage();
  for (const leave of [
    async () => {
      removeUser("alice");
      await tab.goto(`${NGINX}/corten/`);
    },
    () => userOf(tab).button("Sign out").click(),
    // Playwright turns the back/forward cache off. A page gets no event for its own writes either.
    async () => {
      await page.evaluate(() => {
        localStorage.setItem("corten.session/corten", "signed-out");
        dispatchEvent(new PageTransitionEvent("pageshow", { persisted: true }));
      });
      await page.getByLabel("Token").waitFor();
    },
  ]) {
    await editor.fill("a secret");
    const reloaded = page.waitForEvent("load");
    await leave();
    await chooseFile(tab, files.bob);
    await reloaded;
    await sees("bob", ".user");
    assert.equal(await editor.inputValue(), "");
  }
  await Promise.all([tab.close(), dashboard.stop()]);
});

await testProvider(`${NGINX}/corten/`, 8765);

await step("the manual's recipe for the Ingress, with a client certificate as the user", async () => {
  const address = kubectl("get nodes -o jsonpath={.items[0].status.addresses[0].address}");
  const adapt = (text) => text.replaceAll("192.168.77.11", address).replaceAll("ops.example.com", HOST);
  const config = `--kubeconfig=${DIRECTORY}/dashboard.conf`;
  const server = `https://127.0.0.1:${kubectl("config view -o jsonpath={.clusters[0].cluster.server}").split(":").at(-1)}`;
  const authority = `--certificate-authority=${process.env.CORTEN_DATA_DIR}/pki/ca.crt`;
  kubectl(`config set-cluster corten --server=${server} ${authority} --embed-certs ${config}`);
  kubectl(`config set-context corten --cluster=corten ${config}`);
  kubectl(`config use-context corten ${config}`);
  const flags = adapt(recipe("ini")).match(/--listen.*/)[0];
  const { link } = await startDashboard(config, ...flags.split(" "));
  kubectl("apply -f -", adapt(recipe("yaml")));
  const { cert, key } = issueCertificate("ingress", HOST);
  kubectl(`create secret tls dashboard-tls --namespace=kube-system --cert=${cert} --key=${key}`);
  await eventually(() => verifyCertificate(443, HOST));
  const published = await openPage(`${link.slice(0, -1)}#/?ns=shop`);
  await chooseFile(
    published,
    kubectl("config view --minify --flatten").replace(/^( +)user: \S+$/m, "$&\n$1namespace: shop"),
  );
  await userOf(published).sees("kubernetes-admin", ".user");
  await userOf(published).visit("configmaps?ns=shop");
  await useSockets(published, "through-ingress");
  await published.close();
});

await step("a renewed certificate is served without a restart", async () => {
  const { cert, key } = issueCertificate("renewed", "old.localhost");
  const direct = await startDashboard(
    "--listen=127.0.0.1:0",
    `--tls-cert-file=${cert}`,
    `--tls-private-key-file=${key}`,
  );
  const { port } = new URL(direct.link);
  await verifyCertificate(port, "old.localhost");
  issueCertificate("renewed", "new.localhost");
  await eventually(() => verifyCertificate(port, "new.localhost"));
  const status = async (host) => (await page.request.get(direct.link, { headers: { host } })).status();
  assert.deepEqual([await status("new.localhost"), await status("old.localhost")], [200, 403]);
});

await step("flags that would expose a token or a secret are refused", () => {
  const oidc = [`--public-url=${NGINX}`, "--oidc-client-id=corten"];
  const issuer = "--oidc-issuer-url=https://localhost:1";
  for (const [flags, message] of [
    [[`--public-url=http://${HOST}`], /begins with https/],
    [[...oidc, "--oidc-issuer-url=http://localhost:1"], /--oidc-issuer-url.*begins with https/],
    [[...oidc, issuer, "--oidc-client-secret=a"], /--oidc-client-secret-file/],
    [[...oidc, issuer, `--oidc-client-secret-file=${saveFile("empty", "\n")}`], /must have one line/],
  ]) {
    assert.throws(() => corten(["dashboard", "--port=0", ...flags]), message);
  }
});

await userOf(idlePage).step("idle WebSockets outlive the proxy's timeout", async () => {
  await silentSocketClosed;
  assert.ok(idleSockets.some((socket) => socket.url().includes("/exec?")) && idleSockets.length > 1);
  assert.deepEqual(
    idleSockets.filter((socket) => socket.isClosed()).map((socket) => socket.url()),
    [],
  );
  await runInTerminal(idlePage, "echo $((6 * 8))$MODE; exit 3", "48healthy");
  await idlePage
    .frameLocator("iframe")
    .getByText(/exit code.* 3/)
    .waitFor();
});

await browser.close();
process.exit();
