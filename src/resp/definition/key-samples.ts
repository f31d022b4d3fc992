/** Counts the keys of Redis commands for `quorate kv hot`. */
import type { SampleSink } from '../../observe/key-sampler.js';
import { toStoredKey } from '../../slots/databases.js';
import type { Command } from './command.js';

/**
 * Counts one read or write for each key of a command. A script is skipped, because the commands that
 * it calls are counted instead. Pub/sub commands are skipped, because their keys are channels.
 */
export function sampleKeys(
  sink: SampleSink,
  command: Command,
  keys: readonly Buffer[],
  database: number,
): void {
  if (command.group === 'scripting' || command.group === 'pubsub') return;
  let isFirst = true;
  for (const key of keys) {
    const weight = sink.drawWeight();
    if (weight > 0)
      sink.add({ key: toStoredKey(database, key), isWrite: writesKey(command, isFirst), weight });
    isFirst = false;
  }
}

/** Returns true for the error codes after which a client sends its command to another node, which counts it. */
export function isRedirectCode(code: string): boolean {
  return code === 'MOVED' || code === 'ASK';
}

function writesKey({ permission, flags }: Command, isFirst: boolean): boolean {
  if (permission === 'store') return isFirst;
  return permission === 'copy' ? !isFirst : flags.includes('write');
}
