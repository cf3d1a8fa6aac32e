#!/usr/bin/env node
import fs from "node:fs";
import { Mirror } from "../src/index.js";

const usage = `usage: watchcast-mirror URL[,URL...] PATTERN [FILE.json]

Prints the matching keys and values as JSON at each change, or keeps them in a file. To log in, set
WATCHCAST_HTTP_TOKEN_FILE, or WATCHCAST_HTTP_USER and WATCHCAST_HTTP_PASSWORD. NODE_EXTRA_CA_CERTS adds a custom CA.`;

const lineBreaks = /[\u0085\u2028\u2029]/g; // JSON allows them, but some readers end a line there
const escapeCharacter = character => "\\u" + character.charCodeAt(0).toString(16).padStart(4, "0");

function readToken(file) {
  try {
    return fs.readFileSync(file, "utf8").split("\n")[0];
  } catch (error) { // the variable may hold the token itself
    throw new Error(`cannot read the file in WATCHCAST_HTTP_TOKEN_FILE: ${error.code}`);
  }
}

async function main([urls, match, file]) {
  if (!match) throw new Error(usage);
  const { WATCHCAST_HTTP_TOKEN_FILE: tokens, WATCHCAST_HTTP_USER: user, WATCHCAST_HTTP_PASSWORD: password } = process.env;
  const token = tokens && readToken(tokens);
  const mirror = await Mirror.open(urls.split(","), match, { token, user, password });
  process.once("SIGINT", () => mirror.close());
  for await (const _ of mirror.changes()) {
    const values = [...mirror.state()].sort(([a], [b]) => (a < b ? -1 : 1)).map(([key, text]) => {
      const bytes = Buffer.from(mirror.bytes(key));
      return [key, bytes.equals(Buffer.from(text)) ? text : { base64: bytes.toString("base64") }];
    });
    const state = JSON.stringify(Object.fromEntries(values)).replace(lineBreaks, escapeCharacter);
    if (file) {
      fs.writeFileSync(file + ".new", state + "\n");
      fs.renameSync(file + ".new", file); // readers never see a partial file
    } else {
      console.log(state);
    }
  }
}

main(process.argv.slice(2)).catch(error => {
  console.error(`watchcast-mirror: ${error.message}`);
  process.exit(1);
});
