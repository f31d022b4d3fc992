/** Ports for tests that type what a page prints: nodes have 7410 to 7462 there, and a program beside them 7490. */
import { freePortBlock } from '../../../src/testing/ports.js';

/** The Redis port of a node is 21 below its client port. */
const ofNodes = [10, 20, 30, 40, 50, 60].flatMap((client) => [
  client - 21,
  client,
  client + 1,
  client + 2,
]);

/** Returns the digits that take the place of 74: with them all ports are free. */
export async function freePortPrefix(): Promise<string> {
  return String((await freePortBlock([...ofNodes, 90], 100)) / 100);
}
