/**
 * Implements `quorate slot pin` and `slot unpin`. A pin gives a hot key, or all keys with a prefix,
 * a slot of their own.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import type { Command } from 'commander';
import type { MigrationInfo, PinInfo, TopologyReply } from '../../../proto/messages.js';
import { KvError, type QuorateClient } from '../../client/index.js';
import { slotCount } from '../../slots/slot.js';
import { submitMetadataChange } from '../cluster/metadata-change.js';
import { isUnfinished } from '../../overview/slot-moves.js';
import { parseInteger, withClient, withClientFlags, type ClientFlags } from '../options.js';
import {
  formatBytes,
  formatCount,
  printTable,
  formatTextOrBase64,
  Unhealthy,
  UsageError,
} from '../output.js';

const pollIntervalMs = 200;
/**
 * How long to wait for a new pin to appear in the topology, because the queried node may lag
 * behind.
 */
const propagationTimeoutMs = 10_000;

interface PinFlags extends ClientFlags {
  readonly prefix?: string;
  readonly base64?: boolean;
  readonly shard: string;
  readonly wait?: boolean;
}

type UnpinFlags = Omit<PinFlags, 'shard'>;

export function addPinCommands(slot: Command): void {
  withClientFlags(
    slot
      .command('pin [key]')
      .description('give a hot key, or all keys with a prefix, a slot of their own'),
  )
    .option(
      '--prefix <prefix>',
      "pin all keys with this prefix instead of one key; it must contain a complete hash tag such as '{user:42}'",
    )
    .option('--base64', 'the key or prefix is given in base64')
    .requiredOption('--shard <id>', 'target shard')
    .option('--wait', 'wait until the target shard has the keys')
    .addHelpText(
      'after',
      `
The new slot gets a number from ${slotCount} up and can migrate like any other. A pin cannot divide a
lock's queue.
With --wait the exit code is 3 if the keys could not be moved.`,
    )
    .action((key: string | undefined, flags: PinFlags) => {
      const named = parsePinTarget(key, flags);
      const shard = parseInteger('--shard', flags.shard, 1, 0xffff_ffff);
      return withClient(flags, async (client) => {
        const { pin } = await submitMetadataChange(client, flags, {
          kind: 'pinKeys',
          ...named,
          shard,
        });
        if (flags.wait === true) await waitForPin(client, pin, (each) => isPinnedTo(each, shard));
      });
    });
  withClientFlags(slot.command('unpin [key]').description('return pinned keys to their hash slot'))
    .option('--prefix <prefix>', 'pinned prefix, instead of a key')
    .option('--base64', 'the key or prefix is given in base64')
    .option('--wait', 'wait until the hash slot has the keys')
    .action((key: string | undefined, flags: UnpinFlags) => {
      const named = parsePinTarget(key, flags);
      return withClient(flags, async (client) => {
        const { pin } = await submitMetadataChange(client, flags, { kind: 'unpinKeys', ...named });
        if (flags.wait === true) await waitForPin(client, pin, (each) => each === undefined);
      });
    });
}

function parsePinTarget(
  key: string | undefined,
  { prefix, base64 = false }: UnpinFlags,
): { readonly key: string; readonly isPrefix: boolean } {
  const named = key ?? prefix;
  if (named === undefined || (key !== undefined && prefix !== undefined))
    throw new UsageError(
      'name a key or a prefix, e.g. quorate slot pin user:42, or --prefix {user:42}',
    );
  const bytes = Buffer.from(named, base64 ? 'base64' : 'utf8');
  if (base64 && bytes.toString('base64') !== named)
    throw new UsageError(
      `with --base64, the name must be padded base64 such as /wA=, got '${named}'`,
    );
  return { key: bytes.toString('base64'), isPrefix: prefix !== undefined };
}

function isPinnedTo(pin: PinInfo | undefined, shard: number): boolean {
  return pin?.state === 'pinned' && pin.shardId === shard;
}

/**
 * Polls until the pin in `slot` satisfies `isDone`. Rejects with Unhealthy (exit code 3) if the pin
 * is stuck, for example because its migration has failed.
 */
async function waitForPin(
  client: QuorateClient,
  slot: number | undefined,
  isDone: (pin: PinInfo | undefined) => boolean,
): Promise<void> {
  const untilMs = Date.now() + propagationTimeoutMs;
  for (;;) {
    const topology = await client.topology();
    const pin = topology.pins.find((each) => each.slot === slot);
    if (isDone(pin)) return;
    const problem = describeStalledPin(topology, pin);
    if (problem !== undefined && (pin !== undefined || Date.now() > untilMs))
      throw new Unhealthy(problem);
    await sleep(pollIntervalMs);
  }
}

function describeStalledPin(
  { slots, migrations }: TopologyReply,
  pin: PinInfo | undefined,
): string | undefined {
  if (pin === undefined) return 'the pin no longer exists: it was unpinned meanwhile';
  const { slot, state, shardId, hashSlot } = pin;
  const home = slots.find(({ first, last }) => hashSlot >= first && hashSlot <= last);
  // The shard is still moving keys between the hash slot and the pin's slot, so the pin is not
  // stuck.
  if (state === 'pinning' || (state === 'unpinning' && shardId === home?.shardId)) return undefined;
  const pinMigrations = migrations.filter((each) => includesSlot(each, slot));
  if (pinMigrations.some(isUnfinished)) return undefined;
  const why = pinMigrations.at(-1)?.reason ?? '';
  return (
    `pin ${slot} stays with shard ${shardId}${why === '' ? '' : `: ${why}`}; ` +
    (state === 'pinned'
      ? `move it with quorate migration start --slots ${slot} --to N`
      : 'repeat quorate slot unpin')
  );
}

function includesSlot({ slots }: MigrationInfo, slot: number): boolean {
  return slots.some(({ first, last }) => slot >= first && slot <= last);
}

/**
 * A pin (a separate slot for a hot key or prefix) as the CLI displays it. `keys` and `bytes` come
 * from its shard's leader, and are null if that leader did not report them.
 */
export interface PinReport {
  readonly slot: number;
  readonly key: string;
  /** True if `key` is a prefix, and all keys that start with it are pinned. */
  readonly prefix: boolean;
  /** The slot that the keys would be in without the pin. */
  readonly hashSlot: number;
  readonly shard: number;
  readonly epoch: number;
  readonly state: string;
  readonly keys: number | null;
  readonly bytes: number | null;
}

export async function fetchPinReports(
  client: QuorateClient,
  pins: readonly PinInfo[],
): Promise<readonly PinReport[]> {
  const statsBySlot = new Map<number, { readonly keys: number; readonly bytes: number }>();
  for (const shardId of new Set(pins.map((pin) => pin.shardId))) {
    const slots = await fetchSlotStats(client, shardId);
    for (const { slot, keys, bytes } of slots) statsBySlot.set(slot, { keys, bytes });
  }
  return pins.map(({ slot, key, prefix, hashSlot, shardId, epoch, state }) => {
    const { keys = null, bytes = null } = statsBySlot.get(slot) ?? {};
    return {
      slot,
      key: formatTextOrBase64(key),
      prefix,
      hashSlot,
      shard: shardId,
      epoch,
      state,
      keys,
      bytes,
    };
  });
}

/**
 * Fetches the per-slot statistics from a shard's leader. Returns an empty list if the leader is
 * unavailable.
 */
async function fetchSlotStats(
  client: QuorateClient,
  shardId: number,
): Promise<readonly { readonly slot: number; readonly keys: number; readonly bytes: number }[]> {
  try {
    return (await client.shardFigures({ shardId, withSlots: true }, { timeoutMs: 2000 })).slots;
  } catch (error) {
    if (error instanceof KvError) return [];
    throw error;
  }
}

export function printPins(pins: readonly PinReport[]): void {
  printTable(
    ['pin', 'keys that', 'hash slot', 'shard', 'epoch', 'state', 'keys', 'bytes'],
    pins.map(({ slot, key, prefix, hashSlot, shard, epoch, state, keys, bytes }) => [
      String(slot),
      `${prefix ? 'begin with' : 'are'} ${key}`,
      String(hashSlot),
      String(shard),
      String(epoch),
      state,
      keys === null ? '?' : formatCount(keys),
      bytes === null ? '?' : formatBytes(bytes),
    ]),
  );
}

/**
 * Returns the pin that covers a key, either exactly or by prefix, or undefined if the key is in its
 * ordinary hash slot.
 */
export function findPin({ pins }: TopologyReply, key: Uint8Array): PinInfo | undefined {
  return pins.find(({ key: pinned, prefix }) => {
    const part = prefix ? key.subarray(0, pinned.byteLength) : key;
    return Buffer.compare(part, pinned) === 0;
  });
}
