// What the user may see and change. The UI only hides controls; the node checks every request.

import { ask, json } from "./ask.js";

export const allRights = { put: true, delete: true };

// rightsFor returns whether the user may put and delete a key, or some of the keys that match a pattern. If that cannot
// be determined, it assumes so.
export const rightsFor = match => json("v1/rights?" + new URLSearchParams({ match })).catch(() => allRights);

/**
 * mayList reports whether the user may list all keys that match a pattern. It does not read the list, which may be large.
 * @param {string} match
 * @returns {Promise<boolean>}
 */
const mayList = match => ask("v1/kv?" + new URLSearchParams({ stale: true, match }))
  .then(response => response.body.cancel())
  .then(() => true, e => e.status !== 403);

/**
 * permittedBranches yields the patterns of the branches under match that the user may list, if they contain keys. Those with
 * fewer tokens come first, so a team's shop.> precedes its locks.shop.>.
 * @param {string} match
 * @returns {AsyncGenerator<string>}
 */
export async function* permittedBranches(match) {
  for (const queue = [match]; queue.length;) {
    const tree = await json("v1/tree?" + new URLSearchParams({ stale: true, match: queue.shift() })).catch(() => null);
    for (const entry of tree?.entries ?? []) {
      if (!entry.match) continue;
      if (await mayList(entry.match)) yield entry.match;
      else queue.push(entry.match);
    }
  }
}

/**
 * firstBranch returns the first of the permitted branches, if there is one.
 * @param {string} match
 * @returns {Promise<string | undefined>}
 */
export const firstBranch = async match => (await permittedBranches(match).next()).value;
