/**
 * Finds out whether a server sends notifications for all writes. Its setting
 * `notify-keyspace-events` has a letter for each class of events. Where CONFIG is forbidden, a *probe*
 * causes an event of each class instead, and checks that they arrive.
 */
import { randomUUID } from 'node:crypto';
import { slotOf } from '../../../../slots/slot.js';
import { UsageError } from '../../../output.js';
import { isCluster, isForbidden, type RedisArgv, type RedisConnection } from '../../connection.js';
import type { Subscriber } from './subscriber.js';

/** A command that causes an event of each class. The event has the command's name. */
const probeCommands = [
  { letter: '$', event: 'set', args: ['1'] },
  { letter: 'l', event: 'rpush', args: ['1'] },
  { letter: 's', event: 'sadd', args: ['1'] },
  { letter: 'h', event: 'hset', args: ['1', '1'] },
  { letter: 'z', event: 'zadd', args: ['1', '1'] },
  { letter: 't', event: 'xadd', args: ['*', '1', '1'] },
  { letter: 'g', event: 'del', args: [] },
] as const;

/**
 * The classes that an import needs: those above, `x` for expiries, and `e` for evictions. A key expires in
 * Quorate by itself, but Valkey also announces a deletion by `EXPIRE key 0` only as an expiry.
 */
const neededClasses = [...probeCommands.map(({ letter }) => letter), 'x', 'e'];

const probeKeyPrefix = 'quorate-import-probe-';

/** Returns true for the key of any probe, including that of another import from the same server. */
export const isProbeKey = (key: Buffer): boolean =>
  key.toString('latin1', 0, probeKeyPrefix.length) === probeKeyPrefix;

/** Returns the letters that the server's setting lacks. Throws UsageError if CONFIG GET is forbidden. */
export async function readMissingClasses(connection: RedisConnection): Promise<string> {
  const refuse = (reason: string): UsageError =>
    new UsageError(
      `${connection.displayAddress} does not show its notify-keyspace-events (${reason.trim()}): ` +
        'add --probe, which tests the setting by writing a temporary key to the source',
    );
  const reply = await connection
    .execute('CONFIG', 'GET', 'notify-keyspace-events')
    .catch((error: unknown) => {
      throw isForbidden(error) ? refuse('CONFIG GET is forbidden') : error;
    });
  const [, setting] = reply as readonly Buffer[];
  if (setting === undefined) throw refuse('CONFIG GET omits it');
  const letters = String(setting).replace('A', neededClasses.join(''));
  return ['E', ...neededClasses].filter((letter) => !letters.includes(letter)).join('');
}

export class Probe {
  /** The name of the probe's key, without a hash tag. It is random, so that no application has such a key. */
  private readonly name = `${probeKeyPrefix}${randomUUID()}`;
  private key: Buffer | undefined;
  /** The events of the latest probe, in the order of their arrival. */
  private events: string[] = [];

  /** Records an event of the probe's key. Returns false for any other key. */
  noteEvent(event: string, key: Buffer): boolean {
    if (this.key?.equals(key) !== true) return false;
    this.events.push(event);
    return true;
  }

  /**
   * Returns the letters of the classes whose events do not arrive. The key is created and deleted
   * within one transaction, so no client ever sees it.
   */
  async findMissingClasses(connection: RedisConnection, subscriber: Subscriber): Promise<string> {
    const key = (this.key ??= await this.chooseKey(connection));
    this.events = [];
    await connection.executeTransaction([
      ...probeCommands.flatMap(({ event, args }): RedisArgv[] => [
        [event, key, ...args],
        ['del', key],
      ]),
      // An expiry time in the past deletes the key. Redis announces that as `del`, and Valkey as `expired`.
      ['set', key, '1'],
      ['pexpireat', key, '1'],
    ]);
    await subscriber.drain();
    const missing = probeCommands.filter(({ event }) => !this.events.includes(event));
    return [
      ...(this.events.length === 0 ? ['E'] : []),
      ...missing.map(({ letter }) => letter),
      ...(this.events.at(-1) === 'set' ? ['x'] : []),
    ].join('');
  }

  /** In a cluster, the key must be in a slot of this node. */
  private async chooseKey(connection: RedisConnection): Promise<Buffer> {
    if (!isCluster(connection.info)) return Buffer.from(this.name);
    const nodes = String(await connection.execute('CLUSTER', 'NODES'));
    const slot = /myself.* connected (\d+)/.exec(nodes)?.[1];
    if (slot === undefined) throw new Error(`${connection.displayAddress}: it has no slots`);
    // The loop ends, because every slot is the hash of some number below 110,000.
    let tag = 0;
    while (slotOf(Buffer.from(String(tag))) !== Number(slot)) tag++;
    return Buffer.from(`${this.name}{${tag}}`);
  }
}
