/**
 * Compares the entries that an append repeats with the committed ones in the Raft log, byte by byte.
 *
 * The Raft core compares only terms, because a term has one leader. But a node that starts from an older disk
 * has forgotten its vote, and can elect a second leader of the same term. For example, both histories then have
 * an entry 7 of term 2, with different commands. The second leader's first append shows that, because it
 * starts at the beginning of the term. Other appends rarely repeat a committed entry.
 */
import type { AppendRequest, Entry, LogIndex } from '../../raft/index.js';
import { sumBy } from '../runtime/collections.js';
import type { GroupContext } from './group-context.js';

type Context = Pick<
  GroupContext<unknown>,
  'id' | 'node' | 'closed' | 'dependencies' | 'runInBackground'
>;

export class RepeatedEntries {
  private readonly group: Context;
  private readonly entryBytesMax: number;
  private isComparing = false;

  constructor(group: Context, entryBytesMax: number) {
    this.group = group;
    this.entryBytesMax = entryBytesMax;
  }

  /**
   * Returns false if the append repeats no committed entry. Otherwise it calls `onCompared` later, with the
   * index of the first entry that differs. While one append waits, another is dropped like a lost message.
   */
  holdAppend(
    { prevIndex, entries }: AppendRequest,
    onCompared: (differingIndex: LogIndex | undefined) => void,
  ): boolean {
    const { id: group, node, dependencies } = this.group;
    if (prevIndex >= node.commitIndex) return false;
    const repeated = entries.filter(
      ({ index, term }) =>
        index >= node.firstIndex && index <= node.commitIndex && node.termAt(index) === term,
    );
    const [first, last] = [repeated[0], repeated.at(-1)];
    if (first === undefined || last === undefined) return false;
    if (this.isComparing) return true;
    this.isComparing = true;
    // The limit leaves room for the first entry that differs, however large it is.
    const bytesMax = sumBy(repeated, ({ data }) => data.length) + this.entryBytesMax;
    const range = { group, from: first.index, last: last.index, bytesMax };
    this.group.runInBackground(
      dependencies.memory.runRead(async () => {
        const stored = await dependencies.log.read(range);
        this.isComparing = false;
        if (this.group.closed) return;
        onCompared(stored.find((entry, n) => differs(entry, repeated[n]))?.index);
      }),
    );
    return true;
  }
}

/** The disk may still hold an entry of another term, whose replacement has not been written yet. */
function differs(stored: Entry, sent: Entry | undefined): boolean {
  if (sent?.index !== stored.index || sent.term !== stored.term) return false;
  return sent.kind !== stored.kind || Buffer.compare(sent.data, stored.data) !== 0;
}
