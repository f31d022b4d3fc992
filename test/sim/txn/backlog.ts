/**
 * Jobs that take many pieces under the simulator's small limits. Each increments a version, copies it
 * to many strings, and extends, trims and renames an expanded list. The whole state thus follows from
 * the version, and a read, range or backup that finds any other state has seen a part of a job.
 */
import { decodeValue } from '../../../src/shard/apply/codecs/value-codec.js';
import { prefixInterval } from '../../../src/slots/key-interval.js';
import type { SimRandom } from '../random.js';
import type { RangeReader } from '../watch/range-reader.js';
import { isOutcomeUnknown, toText, type TxnCalls } from './txn-calls.js';
import type { TxnWorld } from './txn-world.js';

const [pushedPerJob, lengthMax] = [4, 6];
/** With elements of this size, a list has a record for each. */
const elementBytes = 520;

/** KEYS are the strings, and ARGV the names that the list has in turn. */
const script = `local version = redis.call('INCR', KEYS[1])
for n = 2, #KEYS do redis.call('SET', KEYS[n], version) end
local list = ARGV[(version - 1) % #ARGV + 1]
for n = 1, ${pushedPerJob} do
  redis.call('RPUSH', list, ((version - 1) * ${pushedPerJob} + n) .. string.rep(' ', ${elementBytes}))
end
redis.call('LTRIM', list, -${lengthMax}, -1)
redis.call('RENAME', list, ARGV[version % #ARGV + 1])
return version`;

export class Backlog {
  readonly strings: readonly string[];
  private readonly world: TxnWorld;
  private readonly random: SimRandom;
  private readonly source: string;
  private readonly prefixes: readonly string[];
  private readonly lists: readonly string[];
  /** The highest version that any client has been told. */
  private seenVersion = 0;
  /** The jobs that were sent, and are not known to have failed. */
  private possibleJobs = 0;

  constructor(world: TxnWorld, name: string, tags: readonly string[], random: SimRandom) {
    this.world = world;
    this.random = random;
    // With a script of its own, a backlog in one slot starts in that slot's executor.
    this.source = `${script}${world.scriptSuffix} ${name}`;
    // The operator pins keys that begin with `l` or `d`. The list moves within slots and between them.
    this.prefixes = tags.map((tag) => `{${tag}}label/${name}/`);
    this.strings = this.prefixes.flatMap((prefix) => [0, 1, 2].map((n) => prefix + n));
    this.lists = tags.flatMap((tag) => [`{${tag}}waiting/${name}`, `{${tag}}delayed/${name}`]);
  }

  /** Runs one job, whose first key chooses the coordinator. Returns whether it was acknowledged. */
  async advance(
    calls: TxnCalls,
    keys: readonly string[] = this.random.shuffled(this.strings),
  ): Promise<boolean> {
    const before = this.seenVersion;
    const command = ['EVAL', this.source, String(keys.length), ...keys, ...this.lists];
    this.possibleJobs++;
    try {
      const [version] = await calls.multi(keys[0] ?? '', [command]);
      this.checkVersions('a job', [Number(version)], before + 1);
      this.world.coverage.count('backlog moved');
      return true;
    } catch (error) {
      if (!isOutcomeUnknown(error)) this.possibleJobs--;
      this.world.sim.trace.line(`backlog not moved: ${String(error)}`);
      return false;
    }
  }

  /** Reads everything in one transaction, and returns whether that has succeeded. */
  async readAll(calls: TxnCalls): Promise<boolean> {
    const { strings, lists, seenVersion } = this;
    const commands = [['MGET', ...strings], ...lists.map((list) => ['LRANGE', list, '0', '-1'])];
    const replies = await calls.tryMulti(commands);
    if (replies === undefined) return false;
    const [versions = [], ...found] = replies.map((reply) => (reply as unknown[]).map(Number));
    const version = this.checkVersions('a read', versions, seenVersion);
    const pushed = Array.from({ length: version * pushedPerJob }, (_, n) => n + 1);
    const wanted = lists.map((_, n) =>
      n === version % lists.length ? pushed.slice(-lengthMax) : [],
    );
    if (JSON.stringify(found) !== JSON.stringify(wanted))
      throw new Error(`at version ${version}, ${String(lists)} are ${JSON.stringify(found)}`);
    this.world.coverage.count('backlog read');
    return true;
  }

  /** Reads one or two strings, which only the footprint keeps from passing a lock. */
  async readSome(calls: TxnCalls): Promise<void> {
    const { random, seenVersion } = this;
    const keys = random.shuffled(this.strings).slice(0, random.integer(1, 2));
    const replies = await calls.tryMulti(keys.map((key) => ['GET', key]));
    if (replies !== undefined) this.checkVersions(String(keys), replies.map(Number), seenVersion);
  }

  /** Reads the strings of one slot, of which a range is a snapshot. */
  async readRange(ranges: RangeReader): Promise<void> {
    const { seenVersion } = this;
    const prefix = this.random.pick(this.prefixes) ?? '';
    const kvs = await ranges.readChecked({ range: prefixInterval(Buffer.from(prefix)) });
    if (kvs === undefined) return;
    const versions = [0, 1, 2].map((n) => Number(toText(kvs[n]?.value)));
    this.checkVersions(`the range ${prefix}`, versions, seenVersion);
    this.world.coverage.count('backlog read by range');
  }

  checkBackup(records: ReadonlyMap<string, Buffer>): void {
    const { strings, lists } = this;
    const stored = strings.map((key) => records.get(key));
    const versions = stored.map((record) => Number(toText(record && decodeValue(record).bytes)));
    const version = this.checkVersions('a backup', versions, 0);
    const found = String(lists.filter((list) => records.has(list)));
    if (found !== (version === 0 ? '' : lists[version % lists.length]))
      throw new Error(`a backup of version ${version} has the lists '${found}'`);
    if (version > 0) this.world.coverage.count('backlog backed up');
  }

  /** Returns the common version. Throws if they differ, or if a job is lost or has counted twice. */
  private checkVersions(what: string, versions: readonly number[], min: number): number {
    const [version = Number.NaN] = versions;
    if (versions.some((each) => each !== version))
      throw new Error(`${what} shows part of a job: ${versions.join(' ')}`);
    if (!(version >= min && version <= this.possibleJobs))
      throw new Error(`${what} shows version ${version}, not ${min} to ${this.possibleJobs}`);
    this.seenVersion = Math.max(this.seenVersion, version);
    return version;
  }
}
