// The terminal of a container without a shell, under the restricted Pod Security level.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { browser, eventually, kubectl, openPage, startDashboard, userOf } from "./harness.js";
import { signInWith } from "./team-user.js";

const { CORTEN_TEST_IMAGE, CORTEN_TEST_IMAGE_WITHOUT_SHELL } = process.env;

const emptyRegistry = createServer((_, response) => response.writeHead(404).end()).listen(0, "127.0.0.1");
await once(emptyRegistry, "listening");
const missingImage = `127.0.0.1:${emptyRegistry.address().port}/missing:1`;

kubectl("create namespace locked");
kubectl("label namespace locked pod-security.kubernetes.io/enforce=restricted");
// The default runtime is crun, unless this machine has hybrid cgroups.
const runc = { apiVersion: "node.k8s.io/v1", kind: "RuntimeClass", metadata: { name: "runc" }, handler: "second" };
kubectl("create -f -", JSON.stringify(runc));
const runtimes = ["default", "runc"];
for (const name of runtimes) {
  const securityContext = { allowPrivilegeEscalation: false, capabilities: { drop: ["ALL"] } };
  const spec = {
    runtimeClassName: name === "runc" ? name : undefined,
    terminationGracePeriodSeconds: 0,
    securityContext: { runAsNonRoot: true, seccompProfile: { type: "RuntimeDefault" } },
    containers: [{ name: "app", image: CORTEN_TEST_IMAGE_WITHOUT_SHELL, securityContext }],
  };
  const pod = { apiVersion: "v1", kind: "Pod", metadata: { name }, spec };
  await eventually(() => kubectl("-n locked create -f -", JSON.stringify(pod)));
}
kubectl("-n locked wait --for=condition=Ready pods --all --timeout=90s");
const pod = runtimes.at(-1);
const debugImages = () => kubectl(`-n locked get pod ${pod} -o jsonpath={.spec.ephemeralContainers[*].image}`);

const dashboard = await startDashboard("--port=0");
const page = await openPage(dashboard.link);
const { button, sees, step, visit } = userOf(page);
const terminal = page.frameLocator("iframe");
const image = page.getByLabel("Image");

await step("the missing shell is named with the default runtime and with runc", async () => {
  await sees("Overview");
  for (const name of runtimes) {
    await visit(`pods/locked/${name}/terminal`);
    await sees(name, "h1");
    await sees("Container app has no shell");
    await sees("It cannot be removed");
  }
});

await step("an image that cannot be pulled shows why", async () => {
  await image.fill(missingImage);
  await image.press("Enter");
  await sees(/ErrImagePull|ImagePullBackOff/, "[aria-label='Debug containers']");
  await sees(/pull.*missing:1/i, "[aria-label='Debug containers'] p");
});

await step("the debug container sees the target's processes and files, as its user", async () => {
  await image.fill(` ${CORTEN_TEST_IMAGE} `);
  await button("Start a debug container").click();
  await sees("This is a debug container for app");
  await terminal.getByText("/ $").first().waitFor();
  await terminal.getByRole("textbox").pressSequentially("echo $(id -u):$(cat /proc/1/comm):$(ls /proc/1/root/pa*)\n");
  // containerd 1 does not report the user that comes from an image.
  const isUserKnown = kubectl(`-n locked get pod ${pod} -o jsonpath={.status.containerStatuses[0].user}`);
  await terminal.getByText(isUserKnown ? "65535:pause:/proc/1/root/pause" : "65532:pause:").waitFor();
});

await step("after a reload, the image is remembered and its container is used again", async () => {
  await visit(`pods/locked/${pod}/terminal`);
  await page.reload();
  assert.equal(await image.inputValue(), CORTEN_TEST_IMAGE);
  await button("Use its debug container").click();
  await terminal.getByText("/ $").first().waitFor();
  assert.deepEqual(debugImages().split(" ").sort(), [missingImage, CORTEN_TEST_IMAGE]);
});

await step("a user who may not add one is offered only the one that runs", async () => {
  const team = await startDashboard("--listen=127.0.0.1:0");
  const rules = { "get,list,watch": "pods", "get,create": "pods/exec" };
  const user = await signInWith(team.origin, "developer", rules, `pods/locked/${pod}/terminal`);
  await user.sees("you need the permission to patch pods/ephemeralcontainers");
  assert.equal(await user.page.getByLabel("Image").count(), 0);
  await user.page.getByRole("button", { name: "Open debugger-" }).click();
  await user.page.frameLocator("iframe").getByText("/ $").first().waitFor();
  await user.page.close();
  await team.stop();
});

await browser.close();
await dashboard.stop();
kubectl("-n locked delete pods --all");
emptyRegistry.close();
