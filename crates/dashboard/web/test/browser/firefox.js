// Drives a stock Firefox, such as Debian's, through WebDriver BiDi.

import { firefox } from "playwright-core";
import bundled from "playwright-core/lib/utilsBundle";

/** Playwright turns off updates, telemetry and safe browsing. These are the rest of Firefox's own traffic. */
const QUIET_FIREFOX = {
  "app.normandy.enabled": false,
  "browser.region.network.url": "",
  "browser.region.update.enabled": false,
  "browser.topsites.contile.enabled": false,
  "dom.push.connection.enabled": false,
  "extensions.blocklist.enabled": false,
  "extensions.systemAddon.update.enabled": false,
  "network.captive-portal-service.enabled": false,
  "network.dns.disablePrefetch": true,
  "network.proxy.type": 0,
  "network.trr.mode": 5,
  "services.settings.server": "data:,#remote-settings-dummy/v1",
};

/** Playwright sets the colour scheme of each context, with a command that Firefox ESR lacks. A harmless one replaces it. */
function omitMediaEmulation() {
  const { send } = bundled.ws.prototype;
  bundled.ws.prototype.send = function (message) {
    send.call(this, message.replace('"method":"emulation.setMediaFeaturesOverride"', '"method":"session.status"'));
  };
}

export function launchFirefox(executablePath) {
  omitMediaEmulation();
  return firefox.launch({
    channel: "moz-firefox",
    executablePath,
    // The panel that a download opens would take the focus from the page.
    firefoxUserPrefs: {
      ...QUIET_FIREFOX,
      "browser.download.alwaysOpenPanel": false,
      "browser.download.panel.shown": true,
    },
    // Without it, a release ignores `services.settings.server`.
    env: { ...process.env, MOZ_REMOTE_SETTINGS_DEVTOOLS: "1" },
  });
}
