/** A stub for the `OptimisticExecutor` in tests without Redis commands. */
export function noWork(): Promise<never> {
  return Promise.reject(new Error('no work is done here'));
}
