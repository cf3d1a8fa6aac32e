// A client's credentials. No error may quote them, not even in its cause or its properties.

import { toBase64 } from "./encoding.js";
import { fromResponse } from "./errors.js";

/** Turns a token, or a user and password, into a header, and explains a rejection. */
export class Login {
  #secret;
  #hint = "";

  /**
   * @param {Headers} headers receive the credentials, unless there are none
   * @param {{token?: string, user?: string, password?: string}} options
   */
  constructor(headers, { token, user, password = "" }) {
    if (token) {
      token = token.trim();
      if (/[\r\n]/.test(token)) throw new TypeError("the token has several lines; pass one line of the file");
      if (/[^\t -~\x80-\xff]/.test(token)) {
        throw new TypeError("the token contains a character that HTTP does not allow; check its encoding");
      }
      headers.set("Authorization", `Bearer ${token}`);
    } else if (user) {
      const pair = `${user}:${password}`;
      if (pair.endsWith("\n")) { // it is not trimmed, because the node's copy may also end in one
        this.#hint = "; the password ends in a newline, so remove that unless it is part of the password";
      }
      headers.set("Authorization", `Basic ${toBase64(pair)}`);
    }
    this.#secret = headers.get("Authorization")?.replace(/^\S+ +/, "");
  }

  /**
   * Returns the error for a response to a request with this login.
   * @param {string} url
   * @param {number} status
   * @param {string} body
   */
  error(url, status, body) {
    return fromResponse(url, status, body, this.#secret, status === 401 ? this.#hint : "");
  }
}

/**
 * Copies the application's headers. The error of Headers would quote an invalid one, which may hold a token.
 * @param {HeadersInit} [headers]
 */
export function copyHeaders(headers) {
  try {
    return new Headers(headers);
  } catch {
    throw new TypeError("the option headers is invalid; pass names and values, each on one line of ASCII");
  }
}
