// The Helm pages: #/-/helm, and #/-/helm/NAMESPACE/NAME/TAB. They load when they are first opened.

import { ReleaseList } from "../helm/list.js";
import { ReleasePage } from "../helm/release.js";
import { useStore } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { route } from "../lib/router.js";

export function HelmPage() {
  const [namespace, name, tab = ""] = useStore(route).segments.slice(2);
  if (!name) return html`<${ReleaseList} />`;
  return html`<${ReleasePage} key=${`${namespace}/${name}`} namespace=${namespace} name=${name} tab=${tab} />`;
}
