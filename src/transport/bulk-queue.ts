/**
 * Holds the appends and forwarded requests for a peer whose socket is congested, so that heartbeats,
 * votes and read indexes overtake them (R80).
 *
 * Invariant: the appends of one group keep their order, and so do the frames of the call channel. These
 * lanes take turns. For example, a put to one shard waits for one of another shard's 16 large appends.
 */
import type { GroupId } from '../../raft/index.js';
import type { GroupMessage } from './transport.js';

export type Bulk =
  | { readonly kind: 'append'; readonly append: GroupMessage }
  | { readonly kind: 'calls'; readonly frame: Buffer; readonly onSent: () => void };

/** The approximate size of a message or entry without its data. */
const overheadBytes = 64;

export class BulkQueue {
  bytes = 0;
  /** The lanes that are not empty, in the order of their turns. */
  private readonly lanes = new Map<GroupId | 'calls', Bulk[]>();

  get isEmpty(): boolean {
    return this.lanes.size === 0;
  }

  add(bulk: Bulk): void {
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

  take(): Bulk | undefined {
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

/** A leader repeats its probe whenever a heartbeat has overtaken it, and only the latest is needed. */
function supersedes(next: Bulk, last: Bulk): boolean {
  if (next.kind !== 'append' || last.kind !== 'append') return false;
  const [newer, older] = [next.append.message, last.append.message];
  if (newer.type !== 'append' || older.type !== 'append' || newer.to !== older.to) return false;
  return newer.prevIndex === older.prevIndex && newer.entries.length >= older.entries.length;
}

function measureBytes(bulk: Bulk): number {
  if (bulk.kind === 'calls') return bulk.frame.length;
  const { message } = bulk.append;
  const entries = message.type === 'append' ? message.entries : [];
  return entries.reduce((sum, entry) => sum + entry.data.length + overheadBytes, overheadBytes);
}
