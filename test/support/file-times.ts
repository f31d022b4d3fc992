/**
 * Mocha root hooks that print the duration of each test file. In parallel mode they run once per
 * file.
 */
import type { Context, RootHookObject } from 'mocha';

let begunAt = 0;

export const mochaHooks: RootHookObject = {
  beforeAll(): void {
    begunAt = performance.now();
  },
  afterAll(this: Context): void {
    const file = this.test?.parent?.suites[0]?.file ?? '';
    const seconds = ((performance.now() - begunAt) / 1000).toFixed(1);
    console.log(`${seconds.padStart(7)} s  ${file.replace(/^.*\/dist\/test\/|\.test\.js$/g, '')}`);
  },
};
