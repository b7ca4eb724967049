// The script of terminal.html: connects xterm.js to a shell in the container that the frame's address names.

import { FitAddon } from "@xterm/addon-fit";
import { Terminal } from "@xterm/xterm";
import { openSocket } from "./lib/api.js";
import { isShellMissing } from "./object/debug-container.js";

/** The channels of Kubernetes' remote command protocol. Each message starts with one. */
const CHANNEL = { stdin: 0, status: 3, resize: 4 };
const SHELL = ["sh", "-c", "export TERM=xterm-256color; command -v bash >/dev/null && exec bash; exec sh"];
/** In bytes. A runtime's error is shorter. */
const MAX_EARLY_OUTPUT = 2048;

const target = new URLSearchParams(location.search);
const [namespace, pod] = ["namespace", "pod"].map((name) => encodeURIComponent(target.get(name) ?? ""));
const query = new URLSearchParams({ container: target.get("container") ?? "", stdin: "1", stdout: "1", tty: "1" });
SHELL.forEach((word) => query.append("command", word));

const terminal = new Terminal({
  cursorBlink: true,
  fontSize: 13,
  fontFamily: 'ui-monospace, "SF Mono", Menlo, Consolas, "DejaVu Sans Mono", monospace',
  scrollback: 5000,
  theme: { background: "#171514", foreground: "#e9e4df", cursor: "#f08a52" },
});
const fit = new FitAddon();
terminal.loadAddon(fit);
terminal.open(document.body);
// The shell gets Tab, so Shift+Tab is the keyboard's way out.
terminal.attachCustomKeyEventHandler((event) => !(event.key === "Tab" && event.shiftKey));
// Behind another tab, the frame has no size.
new ResizeObserver(() => document.body.clientHeight && fit.fit()).observe(document.body);

const path = `/k8s/api/v1/namespaces/${namespace}/pods/${pod}/exec?${query}`;
const socket = openSocket(path, ["v5.channel.k8s.io", "v4.channel.k8s.io"]);
let ending = "Cannot open a terminal. The container must be running, and you need the permission for pods/exec.";
/** What came before the user typed. CRI-O and Docker write the runtime's error there, and not into the status. */
let earlyOutput = "";
let hasTyped = false;

/**
 * @param {number} channel
 * @param {string} text
 */
function send(channel, text) {
  if (socket.readyState === WebSocket.OPEN) socket.send(new TextEncoder().encode(String.fromCharCode(channel) + text));
}

function sendSize() {
  send(CHANNEL.resize, JSON.stringify({ Width: terminal.cols, Height: terminal.rows }));
}

terminal.onData((text) => send(CHANNEL.stdin, text));
terminal.onKey(() => (hasTyped = true));
terminal.onResize(sendSize);
socket.onopen = () => {
  ending = "The connection was closed.";
  fit.fit();
  sendSize();
  terminal.focus();
};
socket.onmessage = (event) => {
  const bytes = new Uint8Array(event.data);
  if (bytes[0] !== CHANNEL.status) {
    terminal.write(bytes.subarray(1));
    if (earlyOutput.length < MAX_EARLY_OUTPUT) earlyOutput += new TextDecoder().decode(bytes.subarray(1));
  } else if (bytes.length > 1) {
    const { message } = JSON.parse(new TextDecoder().decode(bytes.subarray(1)));
    ending = message ?? "The shell has exited.";
    if (message && isShellMissing(hasTyped ? message : message + earlyOutput)) {
      frameElement?.dispatchEvent(new Event("noshell"));
    }
  }
};
socket.onclose = () => terminal.write(`\r\n\x1b[33m${ending.replace(/\p{Cc}/gu, " ")}\x1b[0m\r\n`);
