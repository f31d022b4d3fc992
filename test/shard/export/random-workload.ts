/** Runs random commands of all data types on a shard with a key journal, and injects faults. */
import { slotOf, type Slot } from '../../../src/slots/slot.js';
import { SimRandom } from '../../sim/random.js';
import { bytes } from '../support/command-texts.js';
import { attach, grant, renew, revoke } from '../support/leases.js';
import { pinAt, unpinAt } from '../support/pinning.js';
import { run } from '../support/redis-commands.js';
import { ServedShard } from '../support/served-shard.js';
import { JournaledShard } from './journaled-shard.js';

const listMany = (format: (n: number) => string): string =>
  Array.from({ length: 140 }, (_, n) => format(n)).join(' ');

/** In these commands, `@` stands for a hash tag, `#` for a digit, and `?` for the name of any key. */
const commands = [
  'SET @text v#',
  'SET @text\0# v PX 900',
  'INCR @counter',
  'SETRANGE @text 1#0000 v#',
  'APPEND @text v#',
  'PFADD @hll m#',
  `HSET @hash ${listMany((n) => `f${n} v`)}`,
  'HSET @hash f# v#',
  'HDEL @hash f#',
  'HPEXPIRE @hash 900 FIELDS 2 f# f1#',
  `RPUSH @list ${listMany(String)}`,
  'LPOP @list #',
  'LSET @list # v#',
  'LTRIM @list # -2',
  `SADD @set ${listMany((n) => `m${n}`)}`,
  'SREM @set m#',
  `ZADD @zset ${listMany((n) => `${n} m${n}`)}`,
  'ZINCRBY @zset # m#',
  'ZREMRANGEBYRANK @zset 0 #',
  'XADD @stream * f v#',
  'XGROUP CREATE @stream g 0 MKSTREAM',
  'XREADGROUP GROUP g c# STREAMS @stream >',
  'XTRIM @stream MAXLEN 1',
  'DEL @? @?',
  'PEXPIRE @? 900',
  'PERSIST @?',
  'RENAME @? @other',
  'COPY @? @other REPLACE',
];
const keyNames = ['text', 'hash', 'list', 'set', 'zset', 'stream', 'other'];

export class RandomWorkload {
  readonly shard = new JournaledShard();
  /** True if the journal was switched off or trimmed, which are the only valid causes of a gap. */
  mayHaveGap = false;
  private served = this.serve();
  private readonly random: SimRandom;
  private pins = 0;

  constructor(seed: number) {
    this.random = new SimRandom(seed);
  }

  async step(): Promise<void> {
    const tag = `{${this.random.integer(1, 2)}}`;
    const slot = slotOf(bytes(tag));
    await this.random.weighted<() => Promise<unknown>>([
      [() => this.runCommand(tag), 80],
      [() => this.served.pass(1000), 10],
      [() => this.useLease(tag), 4],
      [() => this.served.shard.flush([{ first: slot, last: slot }]), 1],
      [() => this.whileStopped(() => this.shard.restart(this.random.integer(0, 5))), 3],
      [() => this.whileStopped(() => this.togglePin(tag)), 1],
      [() => this.interruptJournal(tag), 1],
    ])();
    await this.served.settle();
  }

  private serve(): ServedShard {
    const served = new ServedShard(this.shard.replica, this.shard.clock);
    served.group.lead();
    return served;
  }

  private async whileStopped(work: () => Promise<void>): Promise<void> {
    this.served.group.stepDown({ kind: 'notApplied', reason: 'notLeader' });
    await this.served.settle();
    await work();
    this.served = this.serve();
  }

  private runCommand(tag: string): Promise<string> {
    const line = (this.random.pick(commands) ?? '')
      .replaceAll('@', tag)
      .replaceAll('#', () => String(this.random.integer(0, 9)))
      .replaceAll('?', () => this.random.pick(keyNames) ?? '');
    return run(this.served, line);
  }

  private async useLease(tag: string): Promise<void> {
    const key = `${tag}lease`;
    const [result] = (await this.served.written(grant(key, 2000))).results;
    if (result?.kind !== 'grant') throw new Error(`the grant of ${key} has failed`);
    const lease = { key: bytes(key), revision: result.revision };
    await this.served.written(attach(`${tag}member`, lease));
    await this.served.written(this.random.chance(0.7) ? renew(lease) : revoke(lease));
  }

  private togglePin(tag: string): Promise<void> {
    const { replica } = this.shard;
    const key = bytes(tag);
    const [pin] = replica.machine.slotState(slotOf(key)).pins;
    if (pin !== undefined) return unpinAt(replica, pin);
    return pinAt(replica, { slot: (16_384 + ++this.pins) as Slot, key, isPrefix: true }, this.pins);
  }

  private async interruptJournal(tag: string): Promise<void> {
    this.mayHaveGap = true;
    this.shard.setPolicy(this.random.chance(0.5) ? { isWanted: false } : { bytesMax: 2000 });
    await this.served.pass(1000);
    await this.runCommand(tag);
    this.shard.setPolicy({});
  }
}
