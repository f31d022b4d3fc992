/**
 * Finds free ports for tests that run the commands of a documentation page. The pages use 7410 to
 * 7462 for nodes, and 7490 for another program.
 */
import { freePortBlock } from '../../../src/testing/ports.js';

/** The Redis port of a node is 21 below its client port. */
const ofNodes = [10, 20, 30, 40, 50, 60].flatMap((client) => [
  client - 21,
  client,
  client + 1,
  client + 2,
]);

/** Returns digits to substitute for the leading 74, such that all these ports are free. */
export async function freePortPrefix(): Promise<string> {
  return String((await freePortBlock([...ofNodes, 90], 100)) / 100);
}
