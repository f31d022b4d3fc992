/** Keeps a light load on a cluster while a test observes it. */
import { setTimeout as sleep } from 'node:timers/promises';

/** The pause between two steps leaves CPU time for the test itself. */
const pauseMs = 200;

/** Repeats `step` until `observe` has ended. Rejects if either of them fails. */
export async function withLoad(
  step: () => Promise<unknown>,
  observe: () => Promise<void>,
): Promise<void> {
  const ended = new AbortController();
  const repeat = async (): Promise<void> => {
    while (!ended.signal.aborted) {
      await step();
      await sleep(pauseMs);
    }
  };
  await Promise.all([repeat(), observe().finally(() => ended.abort())]);
}
