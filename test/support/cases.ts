/**
 * The number of random cases that a test runs: `full`, or a tenth of it under `npm test`. `npm run test:full` repeats
 * every test file that imports this module, at full size.
 */
export function cases(full: number): number {
  return isFullSize ? full : Math.ceil(full / 10);
}

/**
 * False under `npm test`. Assertions that the random cases covered every situation hold only at
 * full size.
 */
export const isFullSize: boolean = process.env['TEST_CASES'] !== 'tenth';
