import { expect } from 'chai';
import type { OpenViewReply, ReadViewReply } from '../../proto/messages.js';
import { BackupService } from '../../src/api/services/backup-service.js';
import { BulkRateLimit } from '../../src/group/bulk-rate-limit.js';
import type { BackupSnapshot } from '../../src/shard/export/backup-snapshot.js';
import type { Shard } from '../../src/shard/shard.js';
import { ManualClock } from '../support/manual-clock.js';

const noBytes: Uint8Array = new Uint8Array();
const hourMs = 3_600_000;

/** A node that leads shard 1. Each slot holds one byte, and the rate limit is 1,000 bytes a second. */
class Node {
  readonly clock = new ManualClock();
  isDiskFull = false;
  /** The open engine snapshots, numbered in the order in which they were opened. */
  readonly open = new Set<number>();
  private opened = 0;
  private readonly service = new BackupService({
    clock: this.clock,
    isDiskFull: () => this.isDiskFull,
    bulkRate: new BulkRateLimit(1000, this.clock),
    shard: (id) =>
      id === 1
        ? ({ openBackupSnapshot: () => Promise.resolve(this.moment()) } as unknown as Shard)
        : undefined,
  });

  async openView(shardId = 1, forPoint = false): Promise<string> {
    return ((await this.call('Open', { shardId, forPoint })) as OpenViewReply).viewId;
  }

  async read(viewId: string, slots: number[], after = noBytes): Promise<ReadViewReply['parts']> {
    return ((await this.call('Read', { viewId, slots, after })) as ReadViewReply).parts;
  }

  call(name: string, request: object): Promise<object> {
    const method = this.service.methods[name];
    if (method === undefined) throw new Error(`there is no ${name}`);
    return method(request, false);
  }

  close(): void {
    this.service.close();
  }

  private moment(): BackupSnapshot {
    const number = ++this.opened;
    this.open.add(number);
    const read: BackupSnapshot['read'] = (slots) => {
      const parts = slots.map((slot) => ({
        slot,
        records: Buffer.of(1),
        next: noBytes,
        end: true,
      }));
      return Promise.resolve({ parts, readBytes: parts.length });
    };
    const close = (): void => {
      this.open.delete(number);
    };
    return { read, close } as unknown as BackupSnapshot;
  }
}

async function failureOf(call: Promise<unknown>): Promise<string> {
  return call.then(
    () => '',
    (error: unknown) => String(error),
  );
}

describe('the storage engine snapshots from which the backup service reads', () => {
  let node: Node;
  beforeEach(() => {
    node = new Node();
  });
  afterEach(() => {
    node.close();
    expect(node.open.size).to.equal(0);
  });

  it('returns the parts of the requested slots, and rejects an invalid slot', async () => {
    const view = await node.openView();
    expect((await node.read(view, [1, 9, 3])).map(({ slot }) => slot)).to.deep.equal([1, 9, 3]);
    expect(await failureOf(node.read(view, [65_534]))).to.match(/KV_INVALID.*slot must be/);
  });

  it('expires a snapshot one hour after its last read', async () => {
    const [used, unused] = [await node.openView(), await node.openView()];
    node.clock.jump(0.9 * hourMs);
    await node.read(used, []);
    node.clock.jump(0.2 * hourMs);
    await node.clock.settle();
    expect([...node.open]).to.deep.equal([1]);
    expect(await failureOf(node.read(unused, [1]))).to.match(/this view has ended/);
  });

  it('closes the least recently read snapshot when too many are open', async () => {
    const first = await node.openView();
    for (let n = 0; n < 2; n++) await node.openView();
    await node.read(first, []);
    await node.openView();
    expect([...node.open]).to.deep.equal([1, 3, 4]);
  });

  it('D683: limits the views of restore points apart from those of backups, and expires them after 30 s', async () => {
    await node.openView();
    for (let n = 0; n < 5; n++) await node.openView(1, true);
    expect([...node.open]).to.deep.equal([1, 4, 5, 6]);
    node.clock.jump(40_000);
    expect([...node.open]).to.deep.equal([1]);
  });

  it('rejects a write barrier of no time, or of more than a second', async () => {
    for (const barrierMs of [0, 1001])
      expect(await failureOf(node.call('Open', { shardId: 1, barrierMs }))).to.match(
        /KV_INVALID.*from 1 to 1000/,
      );
  });

  it('closes all snapshots and opens no new one when the disk is nearly full', async () => {
    await node.openView();
    node.isDiskFull = true;
    expect(await failureOf(node.openView())).to.match(/KV_DISK_FULL/);
    node.clock.jump(20_000);
    await node.clock.settle();
    expect(node.open.size).to.equal(0);
  });

  it('opens snapshots only for shards that have a replica on the node', async () => {
    expect(await failureOf(node.openView(2))).to.match(/KV_INVALID.*no replica of shard 2/);
  });

  it("answers concurrent reads in turn, within the node's rate limit", async () => {
    const view = await node.openView();
    const slots = Array.from({ length: 100 }, (_, n) => n);
    const startMs = node.clock.monotonicMs();
    const answeredMs: number[] = [];
    for (let n = 0; n < 4; n++)
      void node.read(view, slots).then(() => answeredMs.push(node.clock.monotonicMs() - startMs));
    for (let n = 0; n < 8; n++) {
      await node.clock.settle();
      node.clock.jump(50);
    }
    // The first read is covered by the allowance for bursts.
    expect(answeredMs).to.deep.equal([0, 100, 200, 300]);
  });
});
