/** Holds a consistent cut of a running cluster open for `kv dump` and `redis export`. */
import { setTimeout as sleep } from 'node:timers/promises';
import { retryClusterSnapshot, TransientCutFailure } from '../../backup/cut/cut.js';
import type { Cut } from '../../backup/cut/slot-source.js';
import { AttachedKeys } from '../../backup/values/attached-keys.js';
import type { DumpItem } from '../../backup/values/dump-item.js';
import { readCutItems } from '../../backup/values/read-items.js';
import type { QuorateClient } from '../../client/index.js';
import { tuneRuntime } from '../../config/runtime.js';
import { KvError } from '../../runtime/errors.js';
import { endWithSignal, stopSignals } from '../../runtime/signals.js';
import { Unhealthy } from '../output.js';
import { createClusterAccess } from './cluster-calls.js';

/** A failed cut is repeated for this long, which covers an election. */
const retryForMs = 60_000;
const scanAdvice =
  'or add --scan, which takes no snapshot (upgrade step "Dumps" of 0.7.0 in the changelog)';

/**
 * Closes the cut after `work`, or before a signal or a closed pipe ends the process. A shard keeps only three
 * snapshots open, so those of interrupted commands could otherwise displace that of a running backup.
 */
export async function withCut<T>(
  client: QuorateClient,
  work: (cut: Cut) => Promise<T>,
): Promise<T> {
  tuneRuntime();
  const cut = await takeCut(client);
  const { stdout } = process;
  const outputListeners = stdout.listeners('error') as ((error: Error) => void)[];
  let closing: Promise<void> | undefined;
  let endProcess: (() => void) | undefined;
  const close = (): Promise<void> =>
    (closing ??= cut.close().finally(() => {
      for (const signal of stopSignals) process.off(signal, onSignal);
      stdout.off('error', onOutputError);
      for (const listener of outputListeners) stdout.on('error', listener);
      endProcess?.();
    }));
  const onSignal = (signal: NodeJS.Signals): void => {
    endProcess = () => endWithSignal(signal);
    void close();
  };
  const onOutputError = (error: Error): void => {
    endProcess ??= () => stdout.emit('error', error);
    void close();
  };
  for (const signal of stopSignals) process.on(signal, onSignal);
  stdout.removeAllListeners('error').on('error', onOutputError);
  try {
    return await work(cut);
  } finally {
    await close();
  }
}

/** Passes the dump items of a cut to `work`, and then reports the leased keys that they omit, if any. */
export async function withCutItems<T>(
  client: QuorateClient,
  options: { readonly prefix: Uint8Array; readonly onLeasedKeys?: (count: number) => void },
  work: (items: AsyncIterable<DumpItem>) => Promise<T>,
): Promise<T> {
  const attachedKeys = new AttachedKeys();
  const result = await withCut(client, (cut) =>
    work(readCutItems(cut, options.prefix, attachedKeys)),
  );
  if (attachedKeys.count > 0) options.onLeasedKeys?.(attachedKeys.count);
  return result;
}

async function takeCut(client: QuorateClient): Promise<Cut> {
  try {
    return await retryClusterSnapshot(createClusterAccess(client), {
      perShard: false,
      retryForMs,
      pause: (ms, { problem }) => {
        console.error(`warning: ${problem}; retrying in ${Math.ceil(ms / 1000)} s`);
        return sleep(ms);
      },
    });
  } catch (cause) {
    if (cause instanceof KvError && cause.code === 'KV_FORBIDDEN')
      throw new Unhealthy(`a snapshot needs the permission backup: grant it, ${scanAdvice}`, {
        cause,
      });
    if (cause instanceof KvError && cause.code === 'KV_DISK_FULL')
      throw new Unhealthy(`${cause.message}, ${scanAdvice}`, { cause });
    if (!(cause instanceof TransientCutFailure)) throw cause;
    throw new Unhealthy(
      `${cause.problem}: try again when the leaders are stable (quorate cluster check), ${scanAdvice}`,
      { cause },
    );
  }
}
