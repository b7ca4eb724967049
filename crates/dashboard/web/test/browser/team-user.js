// Users of a team's dashboard with exactly the permissions that a test gives them.

import { eventually, kubectl, openPage, userOf } from "./harness.js";

/** `rules` maps verbs to resources, both with commas, as `kubectl create clusterrole` takes them. */
export async function signInWith(origin, name, rules, path) {
  kubectl(`create serviceaccount ${name}`);
  for (const [index, [verbs, resources]] of Object.entries(rules).entries()) {
    kubectl(`create clusterrole ${name}-${index} --verb=${verbs} --resource=${resources}`);
    kubectl(
      `create clusterrolebinding ${name}-${index} --clusterrole=${name}-${index} --serviceaccount=default:${name}`,
    );
  }
  const token = await eventually(() => kubectl(`create token ${name}`));
  const page = await openPage(`${origin}/#/${path}`);
  const user = userOf(page);
  await page.getByLabel("Token").fill(token);
  await user.button("Sign in").click();
  await user.sees(`system:serviceaccount:default:${name}`);
  return { page, ...user, calls: (path, options) => call(page, path, options) };
}

/** A request with the page's session. Returns the response, or the error's code. */
export function call(page, path, options) {
  const send = async ([path, options]) =>
    (await import("/src/lib/api.js")).request(path, options).catch((error) => error.code);
  return page.evaluate(send, [path, options]);
}
