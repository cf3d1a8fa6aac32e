#!/usr/bin/env node
import { randomBytes } from "node:crypto";
import fs from "node:fs";
import path from "node:path";
import { Mirror } from "../src/index.js";

const usage = `usage: watchcast-mirror URL[,URL...] PATTERN [FILE.json]

Prints the matching keys and values as JSON at each change, or keeps them in a file.
A new file is private, and no match leaves the file unchanged. To log in, set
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

/**
 * Replaces a file, so that readers never see a part of it. It keeps its mode and, if possible, its owner.
 * @param {string} file
 * @param {string} text
 */
function save(file, text) {
  const temporary = path.join(path.dirname(file), `.${path.basename(file)}.${randomBytes(8).toString("hex")}.tmp`);
  const descriptor = fs.openSync(temporary, "wx", 0o600);
  try {
    try {
      fs.writeFileSync(descriptor, text);
      fs.fsyncSync(descriptor);
      if (fs.existsSync(file)) copyAccess(fs.statSync(file), descriptor);
    } finally {
      fs.closeSync(descriptor);
    }
    fs.renameSync(temporary, file);
  } finally {
    fs.rmSync(temporary, { force: true });
  }
}

/**
 * @param {fs.Stats} previous
 * @param {number} descriptor
 */
function copyAccess(previous, descriptor) {
  try {
    fs.fchownSync(descriptor, -1, previous.gid);
    fs.fchownSync(descriptor, previous.uid, -1);
  } catch { /* only root may change the owner */ }
  const kept = fs.fstatSync(descriptor).gid === previous.gid ? 0o777 : 0o707; // another group must not gain access
  fs.fchmodSync(descriptor, previous.mode & kept);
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
    if (!file) console.log(state);
    else if (values.length > 0) save(file, state + "\n");
    else console.error(`watchcast-mirror: no keys match "${match}", so ${file} stays unchanged`);
  }
}

main(process.argv.slice(2)).catch(error => {
  console.error(`watchcast-mirror: ${error.message}`);
  process.exit(1);
});
