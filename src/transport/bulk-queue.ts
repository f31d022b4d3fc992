/**
 * Holds the appends and forwarded requests for a peer whose socket is congested, so that heartbeats,
 * votes and read indexes overtake them.
 *
 * Invariant: the appends of one group keep their order, and so do the frames of the call channel. These
 * queues, called lanes, are served round-robin. For example, if another shard has 16 large appends
 * queued, a put waits for only one of them.
 */
import type { GroupId } from '../../raft/index.js';
import type { GroupMessage } from './transport.js';

export type BulkMessage =
  | { readonly kind: 'append'; readonly append: GroupMessage }
  | { readonly kind: 'calls'; readonly frame: Buffer; readonly onSent: () => void };

/** The approximate size of a message or entry without its data. */
const overheadBytes = 64;

export class BulkQueue {
  bytes = 0;
  /** The lanes that are not empty, in the order of their turns. */
  private readonly lanes = new Map<GroupId | 'calls', BulkMessage[]>();

  get isEmpty(): boolean {
    return this.lanes.size === 0;
  }

  add(bulk: BulkMessage): void {
    const name = bulk.kind === 'append' ? bulk.append.group : 'calls';
    const lane = this.lanes.get(name) ?? [];
    const last = lane.at(-1);
    if (last !== undefined && supersedes(bulk, last)) {
      lane.pop();
      this.bytes -= measureBytes(last);
    }
    lane.push(bulk);
    this.bytes += measureBytes(bulk);
    this.lanes.set(name, lane);
  }

  take(): BulkMessage | undefined {
    const [first] = this.lanes;
    if (first === undefined) return undefined;
    const [name, lane] = first;
    const bulk = lane.shift();
    this.lanes.delete(name);
    if (lane.length > 0) this.lanes.set(name, lane);
    if (bulk !== undefined) this.bytes -= measureBytes(bulk);
    return bulk;
  }
}

/**
 * Returns true if `next` makes the queued append `last` redundant. A leader that probes a follower's
 * log resends its append whenever a heartbeat has overtaken it, and only the latest is needed.
 */
function supersedes(next: BulkMessage, last: BulkMessage): boolean {
  if (next.kind !== 'append' || last.kind !== 'append') return false;
  const [newer, older] = [next.append.message, last.append.message];
  if (newer.type !== 'append' || older.type !== 'append' || newer.to !== older.to) return false;
  return newer.prevIndex === older.prevIndex && newer.entries.length >= older.entries.length;
}

function measureBytes(bulk: BulkMessage): number {
  if (bulk.kind === 'calls') return bulk.frame.length;
  const { message } = bulk.append;
  const entries = message.type === 'append' ? message.entries : [];
  return entries.reduce((sum, entry) => sum + entry.data.length + overheadBytes, overheadBytes);
}
