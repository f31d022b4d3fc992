/** Defines `quorate lock` and `quorate elect`, which hold a lock while a command runs, or until they are interrupted. */
import { once } from 'node:events';
import { Command } from 'commander';
import { lockNameRule } from '../../client/coordination/lock.js';
import type { Leader, Lock, LockOptions, QuorateClient } from '../../client/index.js';
import { messageOf } from '../../runtime/errors.js';
import { parseDurationMs } from '../duration.js';
import { withClient, withClientFlags, type ClientFlags } from '../options.js';
import { ExitCode, printJson, UsageError } from '../output.js';
import { outagePrinters } from '../kv/watch-command.js';
import { parseLeaseTtlMs, withLeaseTtlFlag, type LeaseTtlFlags } from './lease-flags.js';
import { forwardedSignals, runLockedCommand } from './locked-command.js';
import { signalExitCode } from '../../runtime/signals.js';

interface LockFlags extends ClientFlags, LeaseTtlFlags {
  readonly wait?: string;
  readonly try?: boolean;
  readonly observe?: boolean;
}

type Acquire = (client: QuorateClient, options: LockOptions) => Promise<Lock | undefined>;

const commandHelp = `
Put -- before the command. It gets the fencing token as QUORATE_FENCE, and the key that has this revision while the
lock is held as QUORATE_LOCK_KEY. Signals and its exit code are passed on. It runs in its own process group, without
a controlling terminal, and the lock is held until that group is empty. If the lock is lost, the group gets SIGTERM,
and SIGKILL after a tenth of the TTL; the exit code is then 1. If quorate is killed, so is the group. If quorate is
paused, or a process leaves the group, only the fencing token protects your data.

Without a command, the fencing token is printed, and the lock is held until Ctrl-C.`;

function withLockFlags(command: Command): Command {
  return withLeaseTtlFlag(withClientFlags(command))
    .option(
      '--wait <duration>',
      'fail after waiting this long (bare number: milliseconds; default: no limit)',
    )
    .addHelpText('after', commandHelp);
}

function checkName(name: string): void {
  if (!lockNameRule.accepts(name))
    throw new UsageError(`the name must be ${lockNameRule.expected}, got '${name}'`);
}

/** Without `--`, the parser takes quorate's options out of the command, as in `lock NAME kubectl get -o json`. */
function checkCommandIsWhole(command: readonly string[]): void {
  const typed = process.argv.slice(process.argv.length - command.length);
  if (command.some((word, n) => word !== typed[n]))
    throw new UsageError(
      `an option follows '${command[0]}': put quorate's options first, and then -- before the command`,
    );
}

export function lockCommand(): Command {
  return withLockFlags(new Command('lock').arguments('<name> [command...]'))
    .option('--try', 'fail instead of waiting')
    .action((name: string, command: readonly string[], flags: LockFlags) => {
      checkName(name);
      if (flags.try === true && flags.wait !== undefined)
        throw new UsageError('--try and --wait exclude each other: use one');
      return holdLock(command, flags, (client, options) =>
        flags.try === true ? client.tryLock(name, options) : client.lock(name, options),
      );
    });
}

export function electCommand(): Command {
  return withLockFlags(new Command('elect').arguments('<name> [value] [command...]'))
    .description(
      "wait to become the leader, and publish a value; without a value, print the leader's",
    )
    .option('--observe', 'print the leader, and then each change (an empty line for no leader)')
    .action(
      (name: string, value: string | undefined, command: readonly string[], flags: LockFlags) => {
        checkName(name);
        if (value === undefined)
          return withClient(flags, (client) => showLeader(client, name, flags));
        if (flags.observe === true) throw new UsageError('--observe takes no value');
        // Otherwise, `elect NAME -- sudo job` would publish "sudo" and run "job".
        if (process.argv.indexOf('--') === process.argv.length - command.length - 2)
          throw new UsageError('give a value before --: quorate elect NAME VALUE -- COMMAND');
        return holdLock(command, flags, (client, options) => client.elect(name, value, options));
      },
    );
}

async function showLeader(client: QuorateClient, name: string, flags: LockFlags): Promise<void> {
  const print = (leader: Leader<string> | undefined): void => {
    if (flags.output === 'json') printJson({ leader: leader ?? null });
    else if (leader !== undefined || flags.observe === true) console.log(leader?.value ?? '');
    else console.error(`no leader: ${name}`);
  };
  if (flags.observe === true) {
    for await (const leader of client.observeLeader(name, outagePrinters)) print(leader);
    return;
  }
  const leader = await client.leader(name);
  print(leader);
  if (leader === undefined) process.exitCode = ExitCode.error;
}

async function holdLock(
  command: readonly string[],
  flags: LockFlags,
  acquire: Acquire,
): Promise<void> {
  checkCommandIsWhole(command);
  const ttlMs = parseLeaseTtlMs(flags);
  const waitRange = { unit: 'ms', min: 1, max: 2 ** 31 - 1 } as const;
  const wait =
    flags.wait === undefined ? {} : { waitMs: parseDurationMs('--wait', flags.wait, waitRange) };
  // A signal must not end the process before it has left the queue, or the others would wait for the TTL.
  const interrupt = new AbortController();
  for (const name of forwardedSignals)
    process.on(name, () => {
      interrupt.abort(name);
    });
  const { signal } = interrupt;
  process.exitCode = await withClient(flags, async (client) => {
    let lock: Lock | undefined;
    try {
      lock = await acquire(client, { ttlMs, signal, ...wait });
      if (lock === undefined) throw new Error('the lock is held by another client');
      signal.throwIfAborted();
      const code =
        command.length > 0
          ? await runLockedCommand(command, lock, ttlMs)
          : await holdUntil(signal, lock, flags);
      if (lock.signal.aborted)
        throw new Error(`the lock was lost: ${messageOf(lock.signal.reason)}`);
      return code;
    } catch (error) {
      if (signal.aborted && lock?.signal.aborted !== true)
        return signalExitCode(signal.reason as NodeJS.Signals);
      throw error;
    } finally {
      await lock?.release().catch((error: unknown) => {
        console.error(`the lock was not released, and expires after its TTL: ${messageOf(error)}`);
      });
    }
  });
}

async function holdUntil(
  interrupt: AbortSignal,
  { fence, signal }: Lock,
  { output }: ClientFlags,
): Promise<number> {
  if (output === 'json') printJson({ fence });
  else console.log(String(fence));
  if (!signal.aborted) await Promise.race([once(interrupt, 'abort'), once(signal, 'abort')]);
  return ExitCode.ok;
}
