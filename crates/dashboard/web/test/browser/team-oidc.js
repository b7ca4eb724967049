// Sign-in at an identity provider, for team.js.

import assert from "node:assert/strict";
import { eventually, faults, kubectl, openPage, startDashboard, userOf } from "./harness.js";
import { MARKUP } from "./manifests.js";
import { CA_FILE, CLIENT_SECRET, ISSUER, saveFile, startProvider } from "./team-servers.js";

const BUTTON = `Sign in with ${new URL(ISSUER).hostname}`;

/** Fills in the provider's page, which is the only other origin that the browser may visit. */
async function atProvider(page, email) {
  await page.getByLabel("Email").fill(email ?? "");
  const back = page.waitForRequest(/oidc-callback\?/);
  await page.getByRole("button", { name: email ? "Continue" : "Deny" }).click();
  const callback = (await back).url();
  faults.splice(0, Infinity, ...faults.filter((fault) => !fault.startsWith(`a request to ${ISSUER}/`)));
  return callback;
}

/** `url` is where a proxy publishes `port`. */
export async function testProvider(url, port) {
  const flags = [`--port=${port}`, `--public-url=${url}`, `--oidc-issuer-url=${ISSUER}`, `--oidc-ca-file=${CA_FILE}`];
  const secret = saveFile("client-secret", `\ufeff${CLIENT_SECRET}\r\n`);
  let dashboard = await startDashboard(...flags, "--oidc-client-id=corten", `--oidc-client-secret-file=${secret}`);
  kubectl("create rolebinding developers --namespace=shop --clusterrole=edit --group=developers");
  const wanted = `${url}#/-/create?ns=shop`;
  const page = await openPage(wanted);
  const { button, sees, step } = userOf(page);
  const editor = page.getByLabel("YAML", { exact: true });
  let provider, callback;

  await step("a provider that is down, and its refusal, are explained as text", async () => {
    await button(BUTTON).click();
    await sees("cannot use the identity provider");
    provider = await startProvider([`${url}oidc-callback`]);
    await button("Try again").click();
    await atProvider(page);
    await sees(`${MARKUP} (access_denied)`);
    assert.equal(await page.locator(".injected").count(), 0);
  });

  await step("the provider signs a user in, who returns to the page that they wanted", async () => {
    await button("Try again").click();
    callback = await atProvider(page, "brief@example.com");
    await sees("brief@example.com");
    assert.equal(page.url(), wanted);
    await editor.fill("an unfinished manifest");
  });

  await step("a callback works only in the tab that began it, and only from the issuer", async () => {
    const other = await openPage(callback);
    await userOf(other).sees("did not begin in this tab");
    const post = async (path, data) =>
      (await other.request.post(`http://127.0.0.1:${port}/ui/sign-in/oidc/${path}`, { data })).json();
    const [own, foreign] = [await post("begin", { askAgain: false }), await post("begin", { askAgain: false })];
    const state = new URL(own.url).searchParams.get("state");
    for (const [ticket, query, message] of [
      [foreign.ticket, { state, iss: ISSUER, error: "a message" }, /did not begin in this tab/],
      [own.ticket, { state, iss: "https://other.example", code: "a" }, /not from this dashboard's/],
      [own.ticket, { state, code: "a" }, /not from this dashboard's/],
      [own.ticket, { state, iss: ISSUER, code: "a" }, /invalid_grant/],
    ]) {
      assert.match((await post("finish", { ticket, query: String(new URLSearchParams(query)) })).message, message);
    }
    provider.errors.length = 0;
    await other.close();
  });

  const readSession = () =>
    page.evaluate(async () => (await (await import("./src/lib/api.js")).request("/ui/session")).user);

  await step("parallel requests renew the ID token once at a time, with each new refresh token", async () => {
    const users = new Set();
    await eventually(async () => {
      const burst = Array.from({ length: 6 }, () => readSession().catch(String));
      (await Promise.all(burst)).forEach((user) => users.add(user));
      assert.ok(provider.refreshes >= 2);
    });
    assert.deepEqual([[...users], provider.errors], [["brief@example.com"], []]);
  });

  await step("when the provider revokes the grant, a popup signs in again, and the form stays", async () => {
    await provider.revoke("brief@example.com");
    await eventually(() => assert.rejects(readSession));
    await sees("Sign in as brief@example.com");
    assert.equal(await editor.isVisible(), false);
    provider.refusesBasic = true;
    // The provider still knows the user, so the popup needs no input.
    const closed = new Promise((resolve) => page.context().once("page", (popup) => popup.once("close", resolve)));
    await button(BUTTON).click();
    await editor.waitFor();
    assert.equal(await editor.inputValue(), "an unfinished manifest");
    await closed;
  });

  await step("after Sign out, the provider asks again; a token that the cluster refuses is explained", async () => {
    await editor.fill("");
    await button("Sign out").click();
    await button(BUTTON).waitFor();
    await dashboard.stop();
    dashboard = await startDashboard(...flags, "--oidc-client-id=public");
    await button(BUTTON).click();
    await atProvider(page, "brief@example.com");
    await sees(`the cluster does not accept its token. The API server needs oidc-issuer-url=${ISSUER}`);
    await page.close();
    await dashboard.stop();
  });
}
