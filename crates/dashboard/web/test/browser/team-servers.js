// What surrounds a team's dashboard in the tests: certificates, nginx and an identity provider, all on loopback.
// CORTEN_TEST_DIRECTORY has a CA, which the API server trusts for the issuer CORTEN_TEST_ISSUER.

import { execFileSync, spawn } from "node:child_process";
import { generateKeyPairSync } from "node:crypto";
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:https";
import { connect } from "node:tls";
import Provider from "oidc-provider";
import { eventually } from "./harness.js";
import { MARKUP } from "./manifests.js";

export const { CORTEN_TEST_ISSUER: ISSUER, CORTEN_TEST_DIRECTORY: DIRECTORY } = process.env;
export const CA_FILE = `${DIRECTORY}/ca.crt`;

export function saveFile(name, content) {
  writeFileSync(`${DIRECTORY}/${name}`, content);
  return `${DIRECTORY}/${name}`;
}

/** The manual's first block of code in this language. */
export function recipe(language) {
  const manual = readFileSync(`${import.meta.dirname}/../../../../../docs/dashboard-team.md`, "utf8");
  return manual.split(`\`\`\`${language}\n`)[1].split("```")[0];
}

/** Writes a certificate for a host, and returns the files of it and its key. */
export function issueCertificate(name, host) {
  const [cert, key] = ["crt", "key"].map((ending) => `${DIRECTORY}/${name}.${ending}`);
  const words = `req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj /CN=${host} -out ${cert} -keyout ${key}
    -CA ${CA_FILE} -CAkey ${DIRECTORY}/ca.key -addext subjectAltName=DNS:${host} -addext basicConstraints=CA:FALSE`;
  execFileSync("openssl", words.split(/\s+/), { stdio: "pipe" });
  return { cert, key };
}

/** Fails unless a port of 127.0.0.1 has a certificate of the CA for this host. */
export async function verifyCertificate(port, servername) {
  const socket = connect({ host: "127.0.0.1", port, servername, ca: readFileSync(CA_FILE) });
  await once(socket, "secureConnect").finally(() => socket.destroy());
}

export async function startNginx(port, host, directives) {
  const { cert, key } = issueCertificate("nginx", host);
  const folders = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map((use) => `${use}_temp_path ${DIRECTORY};`);
  const file = saveFile(
    "nginx.conf",
    `daemon off; master_process off; pid ${DIRECTORY}/nginx.pid; error_log stderr; events {}
    http {
      access_log off; ${folders.join(" ")}
      server { listen 127.0.0.1:${port} ssl; ssl_certificate ${cert}; ssl_certificate_key ${key}; ${directives} }
    }`,
  );
  const child = spawn("nginx", ["-e", "stderr", "-c", file], { stdio: ["ignore", "inherit", "inherit"] });
  process.on("exit", () => child.kill());
  await eventually(() => verifyCertificate(port, host));
}

/** Has characters that HTTP Basic and forms must escape. */
export const CLIENT_SECRET = "a+b:c%d e~";

/** Its clock is ahead of its tokens' `iat` by this many seconds, as Entra's is. */
const BACKDATING = 300;

/** Any email address signs in, into the group `developers`. The ID tokens of `brief@…` last 16 seconds. */
export async function startProvider(redirectUris) {
  const client = { redirect_uris: redirectUris, grant_types: ["authorization_code", "refresh_token"] };
  const provider = new Provider(ISSUER, {
    clients: [
      { ...client, client_id: "corten", client_secret: CLIENT_SECRET },
      { ...client, client_id: "public", token_endpoint_auth_method: "none" },
    ],
    jwks: { keys: [generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey.export({ format: "jwk" })] },
    cookies: { keys: ["test"] },
    claims: { email: ["email", "email_verified"], groups: ["groups"] },
    conformIdTokenClaims: false,
    features: { devInteractions: { enabled: false } },
    pkce: { required: () => true },
    rotateRefreshToken: true,
    renderError: (context, error) => (context.body = error),
    findAccount: (_, sub) => ({
      accountId: sub,
      claims: () => ({ sub, email: sub, email_verified: true, groups: ["developers"] }),
    }),
    ttl: {
      ...Object.fromEntries(["AccessToken", "Grant", "Interaction", "RefreshToken", "Session"].map((it) => [it, 3600])),
      IdToken: (_, token) => (token.available.sub.startsWith("brief@") ? BACKDATING + 16 : 3600),
    },
  });
  const state = { refreshes: 0, errors: [], refusesBasic: false, grants: new Map() };
  provider.on("grant.success", ({ oidc }) => (state.refreshes += oidc.params.grant_type === "refresh_token"));
  provider.on("grant.error", (_, error) => state.errors.push(error.error));
  state.revoke = async (email) => (await provider.Grant.find(state.grants.get(email))).destroy();

  async function interact(request, response) {
    const { params, prompt, session } = await provider.interactionDetails(request, response);
    const finish = (result) => provider.interactionFinished(request, response, result);
    const form = new URL(request.url, ISSUER).searchParams;
    if (form.has("deny")) return finish({ error: "access_denied", error_description: MARKUP });
    const accountId = prompt.name === "login" ? form.get("email") : session.accountId;
    if (!accountId) {
      const page = `<form><input name=email aria-label=Email><button>Continue</button><button name=deny>Deny</button></form>`;
      return response.writeHead(200, { "content-type": "text/html" }).end(page);
    }
    if (prompt.name === "login") return finish({ login: { accountId } });
    const grant = new provider.Grant({ accountId, clientId: params.client_id });
    grant.addOIDCScope(params.scope);
    state.grants.set(accountId, await grant.save());
    return finish({ consent: { grantId: state.grants.get(accountId) } });
  }

  const files = issueCertificate("provider", new URL(ISSUER).hostname);
  const respond = provider.callback();
  const server = createServer({ cert: readFileSync(files.cert), key: readFileSync(files.key) }, (request, response) => {
    if (request.url === "/token") response.setHeader("date", new Date(Date.now() + 1000 * BACKDATING).toUTCString());
    if (state.refusesBasic && request.headers.authorization) return response.writeHead(401).end();
    return (request.url.startsWith("/interaction/") ? interact : respond)(request, response);
  });
  await once(server.listen(new URL(ISSUER).port, "127.0.0.1"), "listening");
  return state;
}
