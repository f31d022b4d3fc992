/** Implements `quorate kv watch`, which prints the changes of a key or prefix until it is interrupted. */
import { once } from 'node:events';
import { Command } from 'commander';
import type { ConnectionListeners, KeyWatchEvent } from '../../client/index.js';
import { withClient, withClientFlags, type ClientFlags } from '../options.js';
import {
  encodeBytesField,
  formatKeyValueJson,
  formatOneLine,
  printJson,
  UsageError,
} from '../output.js';
import { onInterrupt } from '../terminal.js';

interface WatchFlags extends ClientFlags {
  readonly prefix?: string;
  readonly from?: string;
  readonly current?: boolean;
  readonly strict?: boolean;
  readonly keysOnly?: boolean;
}

const watchHelp = `
Each line is one event: put, delete or expired with the key and revision; synced after the existing keys; or reset,
which means that events were lost and the existing keys follow again. With -o json, pass the last "resume_token" that
you have handled to --from. After Ctrl-C, the token is printed to standard error.`;

/** Tells the user on standard error while a watch's output may be outdated. */
export const outagePrinters: ConnectionListeners = {
  onDisconnect: ({ message }) => {
    console.error(`disconnected, retrying: ${message}`);
  },
  onReconnect: () => {
    console.error('reconnected');
  },
};

export function watchCommand(): Command {
  return withClientFlags(new Command('watch').argument('[key]'))
    .description('print the changes of a key or prefix as they happen')
    .option('--prefix <text>', "watch all keys with this prefix ('' for all keys)")
    .option('--current', 'first print the existing keys')
    .option('--from <token>', 'continue from a resume token of the same key or prefix')
    .option('--strict', 'fail with KV_COMPACTED instead of printing reset')
    .option('--keys-only', 'print no values')
    .addHelpText('after', watchHelp)
    .action(runWatch);
}

function runWatch(key: string | undefined, flags: WatchFlags): Promise<void> {
  const { prefix, from: resumeToken, current, strict, keysOnly = false } = flags;
  if ((key === undefined) === (prefix === undefined))
    throw new UsageError('give a key or --prefix, and not both');
  if (resumeToken !== undefined && current === true)
    throw new UsageError('--from and --current exclude each other: use one');
  if (resumeToken !== undefined && !/^[\w-]{2,}$/.test(resumeToken))
    throw new UsageError(`--from must be a token that kv watch has printed, got '${resumeToken}'`);
  return withClient(flags, async (client) => {
    const watch = client.watch({
      key,
      prefix,
      resumeToken,
      current,
      strict,
      keysOnly,
      ...outagePrinters,
    });
    const removeHandlers = onInterrupt(() => {
      if (watch.resumeToken !== undefined)
        console.error(`continue with --from ${watch.resumeToken}`);
    });
    try {
      await watch.ready;
      if (watch.isRetained !== undefined)
        console.error(
          watch.isRetained
            ? 'history: on disk'
            : 'history: in memory only, because no rule of --watch-retain covers this watch',
        );
      console.error('watching; Ctrl-C stops');
      for await (const event of watch) {
        if (flags.output === 'json')
          printJson({
            event: event.kind,
            ...formatChangeJson(event, keysOnly),
            resume_token: event.resumeToken,
          });
        else console.log([event.kind, ...formatChange(event, keysOnly)].join(' '));
        if (process.stdout.writableNeedDrain) await once(process.stdout, 'drain');
      }
    } finally {
      removeHandlers();
    }
  });
}

function formatChangeJson(event: KeyWatchEvent, keysOnly: boolean): Record<string, unknown> {
  if (event.kind === 'synced' || event.kind === 'reset') return {};
  const { kv } = event;
  if (event.kind === 'put' && !keysOnly && !kv.type) return formatKeyValueJson(kv);
  return { ...encodeBytesField('key', kv.key), revision: kv.revision, type: kv.type || undefined };
}

function formatChange(event: KeyWatchEvent, keysOnly: boolean): readonly string[] {
  if (event.kind === 'synced' || event.kind === 'reset') return [];
  const { key, value, revision, type } = event.kv;
  const head = [formatOneLine(key), `(${type ? `${type}, ` : ''}revision ${revision})`];
  return event.kind === 'put' && !keysOnly && !type ? [...head, formatOneLine(value)] : head;
}
