// Runs the driver with clocks that run at $CLOCK_RATE, and that have missed a sleep of the host.
// The file in $CLOCK_JUMP holds the seconds that only the wall clock has counted.

import { readFileSync } from "node:fs";

const monotonic = performance.now.bind(performance), wall = Date.now;
performance.now = () => process.env.CLOCK_RATE * monotonic();
Date.now = () => wall() + 1000 * readFileSync(process.env.CLOCK_JUMP, "utf8");
import("./driver.mjs");
