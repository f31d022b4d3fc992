/**
 * Makes a location reply wrongly to the running command, at most once for each file and directory. The
 * files are chosen in advance, so that the order of concurrent reads never changes a run.
 */
import { dirname } from 'node:path/posix';
import { wrongReadKinds, type MemoryStore } from '../../backup/support/memory-store.js';
import type { SimRandom } from '../random.js';

export class WrongReplies {
  private readonly random: SimRandom;
  /** Identifies the orders that are in effect. A store keeps the unused ones of earlier commands. */
  private current: object | undefined;

  constructor(random: SimRandom) {
    this.random = random;
  }

  /** Orders the wrong replies for the next command. Half of the commands get none. */
  order(store: MemoryStore): void {
    const { random } = this;
    const own = (this.current = {});
    if (random.chance(0.5)) return;
    const listings = new Set<string>();
    // The newest files come first, because their omission from a listing is the hardest to notice.
    for (const path of [...store.files.keys()].reverse()) {
      if (!random.chance(0.3)) continue;
      const isOmitted = !listings.has(dirname(path)) && random.chance(0.5);
      if (isOmitted) listings.add(dirname(path));
      const kind = isOmitted ? 'omitted' : (random.pick(wrongReadKinds) ?? 'missing');
      store.replyWronglyOnce(kind, (each) => each === path && this.current === own);
    }
  }

  cancel(): void {
    this.current = undefined;
  }

  /** Lets the source write to the location while a command waits. */
  async pause(work: () => Promise<void>): Promise<void> {
    const { current } = this;
    this.cancel();
    await work();
    this.current = current;
  }
}
