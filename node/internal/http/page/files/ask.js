// Requests to the node. Paths are relative, so that the page also works under a proxy's path prefix.

export const $ = id => document.getElementById(id);

export const timeout = 15000; // of a request

// ask returns the response to a request. If the node rejects it, ask throws an Error with the node's reason, whose
// status is 0 if there was no response. Otherwise it also has the response's headers.
export async function ask(path, init) {
  let answer, body;
  try {
    // Browsers reject relative paths on a page whose URL contains credentials.
    answer = await fetch(new URL(path, location.origin + location.pathname), { signal: AbortSignal.timeout(timeout), ...init });
    if (answer.ok || answer.status === 304) return answer;
    body = await answer.text();
  } catch (e) {
    if (init?.signal?.aborted) throw e;
    throw Object.assign(new Error("No response. Is the node running?"), { status: 0 });
  }
  const { headers } = answer;
  let error;
  try { error = JSON.parse(body); } catch { /* the response is not from the node */ }
  if (typeof error?.code === "string" && typeof error.error === "string") throw Object.assign(new Error(error.error), { status: answer.status, headers });
  // A proxy's 404 or 409 says nothing about a key.
  const fromNode = init?.method === "HEAD" && headers.get("Content-Type") === "application/json"; // it has no body
  const status = !fromNode && [404, 409, 410, 412].includes(answer.status) ? 0 : answer.status;
  throw Object.assign(new Error("The server responded with status " + answer.status), { status, headers });
}

export const json = async (path, init) => (await ask(path, init)).json();

// seen resolves when the page is visible. A hidden tab sends no requests and closes its connections, because a browser
// allows only six per host, and the visible tabs need them.
export const seen = () => new Promise(done => {
  const look = () => {
    if (document.hidden) return;
    document.removeEventListener("visibilitychange", look);
    done();
  };
  document.addEventListener("visibilitychange", look);
  look();
});

export const pause = ms => new Promise(done => setTimeout(done, ms));

export const count = n => n.toLocaleString("en");

export function size(bytes) {
  if (bytes < 1000) return bytes + " B";
  if (bytes >= 2 ** 30) return (bytes / 2 ** 30).toFixed(1) + " GiB";
  return bytes < 1e6 ? (bytes / 1024).toFixed(bytes < 10240 ? 1 : 0) + " KiB" : (bytes / 1048576).toFixed(1) + " MiB";
}

// isSealed reports whether a text, or its start, is that of a sealed value.
export const isSealed = text => Boolean(text?.startsWith("watchcast-sealed:"));

// unlessSealed returns a text, or a word in place of ciphertext.
export const unlessSealed = text => isSealed(text) ? "sealed" : text;

// valueText describes a value in one line. start is its beginning as text, and is missing for a binary or empty value.
export function valueText(start, bytes) {
  if (!bytes) return "(empty)";
  if (isSealed(start)) return "sealed";
  if (!start) return `(binary, ${size(bytes)})`;
  return start + (new TextEncoder().encode(start).length < bytes ? "…" : "");
}

// span formats a duration in its one or two largest units.
export function span(ms) {
  const s = Math.max(0, Math.round(ms / 1000));
  if (s < 60) return s + " s";
  if (s < 3600) return Math.floor(s / 60) + " min" + (s < 600 && s % 60 ? " " + s % 60 + " s" : "");
  if (s < 86400) return Math.floor(s / 3600) + " h" + (s < 36000 && s % 3600 >= 60 ? " " + Math.floor(s % 3600 / 60) + " min" : "");
  return Math.floor(s / 86400) + (s < 172800 ? " day" : " days");
}

// make returns an element. Its children are elements or text, never HTML: keys and values may contain anything.
export function make(name, attributes = {}, ...children) {
  const e = document.createElement(name);
  for (const [key, value] of Object.entries(attributes)) if (value !== undefined) e.setAttribute(key, value);
  e.append(...children);
  return e;
}

export function icon(name) {
  const svg = document.createElementNS("http://www.w3.org/2000/svg", "svg");
  const use = document.createElementNS("http://www.w3.org/2000/svg", "use");
  svg.setAttribute("class", "icon");
  svg.setAttribute("aria-hidden", "true");
  use.setAttribute("href", "#i-" + name);
  svg.append(use);
  return svg;
}
