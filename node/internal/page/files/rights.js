// What the user may see and change. The UI only hides controls; the node checks every request.

import { json } from "./ask.js";

export const allRights = { put: true, delete: true };

// rightsFor returns whether the user may put and delete a key, or some of the keys that match a pattern. If that cannot
// be determined, it assumes so.
export const rightsFor = match => json("v1/rights?" + new URLSearchParams({ match })).catch(() => allRights);

// firstBranch returns the pattern of the first branch under match that the user can see, if there is one.
export async function firstBranch(match) {
  const tree = await json("v1/tree?" + new URLSearchParams({ stale: true, match })).catch(() => null);
  return tree?.entries.find(entry => entry.match)?.match;
}
