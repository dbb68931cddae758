// The identity provider of TestBrowsersSignInBehindProxy. Its argument is a JSON object with the settings below. Each
// start makes a new signing key, and withdraws the previous one. Sessions and refresh tokens survive, in a file.
import { generateKeyPairSync } from "node:crypto";
import { existsSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import Provider from "oidc-provider";

const { issuer, page, audience, port, file, kid, tokenSeconds } = JSON.parse(process.argv[2]);

const records = existsSync(file) ? JSON.parse(readFileSync(file, "utf8")) : {};

function save() {
  writeFileSync(`${file}.new`, JSON.stringify(records));
  renameSync(`${file}.new`, file);
}

/** adapter returns the store for one kind of record. */
function adapter(kind) {
  const own = (records[kind] ??= {});
  return {
    find: async (id) => own[id],
    findByUid: async (uid) => Object.values(own).find((record) => record.uid === uid),
    async upsert(id, record) {
      own[id] = record;
      save();
    },
    async consume(id) {
      own[id].consumed = Math.floor(Date.now() / 1000);
      save();
    },
    async destroy(id) {
      delete own[id];
      save();
    },
  };
}

const key = generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey.export({ format: "jwk" });
const provider = new Provider(issuer, {
  adapter,
  jwks: { keys: [{ ...key, kid }] },
  cookies: { keys: ["only for this test"] },
  clients: [{ client_id: "page", token_endpoint_auth_method: "none", redirect_uris: [page], grant_types: ["authorization_code", "refresh_token"] }],
  clientBasedCORS: () => true,
  rotateRefreshToken: false, // a kill could otherwise lose the only valid one
  ttl: { AccessToken: tokenSeconds },
  features: {
    resourceIndicators: {
      defaultResource: () => page,
      useGrantedResource: () => true,
      getResourceServerInfo: () => ({ scope: "play", audience, accessTokenFormat: "jwt" }),
    },
  },
});

const handle = provider.callback();
createServer((request, response) => {
  // The provider's sign-in form would load a font from the internet.
  response.setHeader("Content-Security-Policy", "style-src 'unsafe-inline'");
  request.originalUrl = request.url; // from which the provider learns its path
  request.url = request.url.slice(new URL(issuer).pathname.length);
  handle(request, response);
}).listen(port, "127.0.0.1");
