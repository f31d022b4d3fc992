import { expect } from 'chai';
import { KvError } from '../../../src/errors.js';
import type { CommandContext } from '../../../src/resp/command.js';
import { commands } from '../../../src/resp/command-table.js';
import { ScanCursors } from '../../../src/resp/commands/generic/scan-cursors.js';
import { dispatchCommandAsync } from '../../../src/resp/execution/dispatch.js';
import { encodeReply } from '../../../src/resp/protocol/reply.js';
import type { Store } from '../../../src/resp/execution/store.js';
import type { SlotSpan } from '../../../src/slots/slot-spans.js';
import { slotOf } from '../../../src/slots/slot.js';
import { put, write } from '../../shard/support/command-texts.js';
import { ServedShard } from '../../shard/support/served-shard.js';
import { parse, type RedisValue } from '../../support/redis-client.js';

const names = Array.from({ length: 40 }, (_, n) => `key${n}`);
/** The test has one shard, so the last page of a SCAN may reach beyond these slots. */
const lowerHalf: readonly SlotSpan[] = [{ first: 0, last: 8191 }];
const lowerNames = names.filter((name) => slotOf(Buffer.from(name)) <= 8191);
const leaderless = new KvError('no leader', { code: 'KV_UNAVAILABLE', outcome: 'notApplied' });

/**
 * The Redis Cluster port of a node whose slot assignment the test controls. It can read all slots.
 */
class Port {
  slots = lowerHalf;
  cursors = new ScanCursors();
  afterPage: () => void = () => undefined;
  isDown = false;
  flushSlots: CommandContext['flushSlots'];
  readonly deleted: string[] = [];
  readonly served = ServedShard.leading();

  private readonly scan: Store['scan'] = async (request) => {
    if (this.isDown) throw leaderless;
    const page = await this.served.page(request);
    this.afterPage();
    return page;
  };

  private readonly write: Store['write'] = ({ key }, done) => {
    this.deleted.push(Buffer.from(key).toString());
    queueMicrotask(() => {
      done({ kind: 'delete', applied: true, existed: true, revision: 1, previous: undefined });
    });
  };

  async ask(line: string): Promise<RedisValue> {
    const [name = ''] = line.split(' ');
    const command = commands.get(name.toLowerCase());
    if (command === undefined) throw new Error(`there is no ${name}`);
    const context = {
      store: { scan: this.scan, write: this.write },
      cluster: { listOwnSlots: () => this.slots },
      client: { database: 0 },
      scanCursors: this.cursors,
      isFlushEnabled: true,
      flushSlots: this.flushSlots,
    } as unknown as CommandContext;
    const words = line.split(' ').map((word) => Buffer.from(word));
    const reply = await dispatchCommandAsync(command, words, context);
    return parse(encodeReply(reply, 2).toString('latin1'), 0)?.value ?? null;
  }

  async scanAll(): Promise<readonly string[]> {
    const found: string[] = [];
    let cursor = '0';
    do {
      const [next, keys] = (await this.ask(`SCAN ${cursor} COUNT 3`)) as [string, string[]];
      found.push(...keys);
      cursor = next;
    } while (cursor !== '0');
    return found;
  }
}

describe('Redis commands that iterate over all keys of a node', () => {
  let port: Port;
  beforeEach(async () => {
    port = new Port();
    await port.served.written(...names.map((name) => write(put(name, 'v'))));
  });

  const loseSlots = (): void => {
    port.slots = [];
  };

  it('D68: SCAN still returns the keys of slots that the node loses during the scan, and the next SCAN omits them', async () => {
    port.afterPage = loseSlots;
    expect(await port.scanAll()).to.include.members(lowerNames);
    expect(await port.scanAll()).to.deep.equal([]);
  });

  it('D68: SCAN misses no key even if the node has evicted its cursor', async () => {
    port.afterPage = () => {
      loseSlots();
      port.cursors.find = () => undefined;
    };
    expect(await port.scanAll()).to.include.members(lowerNames);
  });

  it('SCAN resumes from its cursor after a node restart', async () => {
    const remembered = await port.scanAll();
    port.cursors.find = () => undefined;
    expect(await port.scanAll()).to.deep.equal(remembered);
    expect(remembered.length).to.be.below(names.length);
  });

  it('D68: KEYS and FLUSHALL still cover the slots that the node loses while they run', async () => {
    port.afterPage = loseSlots;
    expect(await port.ask('KEYS *')).to.have.members(lowerNames);
    port.slots = lowerHalf;
    expect(await port.ask('FLUSHALL')).to.equal('OK');
    expect(port.deleted).to.have.members(lowerNames);
  });

  it('FLUSHALL deletes key by key only in the slots that no shard has emptied', async () => {
    port.flushSlots = () => Promise.resolve([{ first: 1000, last: 7000 }]);
    expect(await port.ask('FLUSHALL')).to.equal('OK');
    const findSlot = (name: string): number => slotOf(Buffer.from(name));
    expect(port.deleted.filter((name) => findSlot(name) <= 8191)).to.have.members(
      lowerNames.filter((name) => findSlot(name) < 1000 || findSlot(name) > 7000),
    );
    port.isDown = true;
    expect(await port.ask('FLUSHALL')).to.match(/^-UNKNOWN/);
  });

  it('D04: an interrupted FLUSHALL fails with UNKNOWN if it has already deleted a key, and otherwise with CLUSTERDOWN', async () => {
    port.afterPage = () => {
      port.isDown = true;
    };
    expect(await port.ask('FLUSHALL')).to.match(/^-UNKNOWN/);
    expect(port.deleted).to.not.deep.equal([]);
    expect(await port.ask('FLUSHALL')).to.match(/^-CLUSTERDOWN/);
  });
});
