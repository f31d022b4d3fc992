/**
 * Redis transactions with optimistic locking: the MULTI, EXEC and WATCH state of one connection.
 * Commands are queued until EXEC, which executes them as one atomic job on the leader of their
 * slot.
 *
 * Internally, WATCH returns the revision of each key. EXEC's job starts by repeating the same
 * WATCH. If the reply differs, a key has changed and nothing is executed. A missing key has no
 * revision, so WATCH also records the slot's position in its change history, and EXEC checks
 * whether the key has existed since that position (rule D67).
 */
import { nameOf } from '../../shard/values/packed.js';
import { refusalOf } from '../execution/permissions.js';
import {
  keysOf,
  type Argv,
  type Command,
  type CommandContext,
  type TransactionState,
} from '../command.js';
import { createCommandBuilder } from '../commands/support/command-builder.js';
import { dispatchCommandAsync } from '../execution/dispatch.js';
import { redirect } from '../cluster/redirects.js';
import { readReply } from '../protocol/reply-reader.js';
import { array, encodeReply, error, nil, nilArray, ok, type Reply } from '../protocol/reply.js';
import { executeSlotJob } from '../execution/slot-job.js';

const define = createCommandBuilder('transactions');

interface Step {
  readonly command: Command;
  readonly words: Argv;
}

interface Watch {
  readonly words: Argv;
  /** The encoded revisions of the watched keys, or undefined while the WATCH is in flight. */
  reply: Buffer | undefined;
  /**
   * The slot's position at the time of the WATCH. The position is '' if all keys existed, or if a
   * node of release 0.2.0 answered.
   */
  position: string;
}

/** Tells the connection either to send a reply at once, or to execute a command. */
type TransactionDecision =
  | { readonly kind: 'reply'; readonly reply: Reply }
  | {
      readonly kind: 'execute';
      readonly command: Command;
      /** The command waits for the connection's earlier commands on the slots of these keys. */
      readonly keys: readonly Buffer[];
    };

const stepsMax = 10_000;
const watchedMax = 10_000;

export class Transaction implements TransactionState {
  /** The limit on the total size of the queued commands. */
  private readonly bytesMax: number;
  /** The commands queued since MULTI, or undefined outside a transaction. */
  private steps: Step[] | undefined;
  private bytes = 0;
  /** True if a command was rejected after MULTI, in which case EXEC must abort the transaction. */
  private isSpoilt = false;
  private watches: readonly Watch[] = [];
  /**
   * The keys of the completed WATCH commands. A WATCH in flight is not included, because it may
   * still fail.
   */
  private readonly watched = new Set<string>();

  constructor(bytesMax: number) {
    this.bytesMax = bytesMax;
  }

  begin(): Reply {
    if (this.steps !== undefined) return error('ERR MULTI calls can not be nested');
    this.steps = [];
    return ok;
  }

  discard(): Reply {
    if (this.steps === undefined) return error('ERR DISCARD without MULTI');
    this.forget();
    return ok;
  }

  unwatch(): void {
    this.watches = [];
    this.watched.clear();
  }

  forget(): void {
    this.steps = undefined;
    this.bytes = 0;
    this.isSpoilt = false;
    this.unwatch();
  }

  /**
   * Records that a command was rejected before execution, which aborts an open transaction. Returns
   * the error reply.
   */
  refuse(name: string, problem: string): Reply {
    if (name === 'exec') {
      this.forget();
      return aborted(problem);
    }
    this.isSpoilt = this.steps !== undefined;
    return error(problem);
  }

  /** Returns whether the command must go through `enter`, because MULTI is open or the command may change the transaction. */
  intercepts(command: Command): boolean {
    return this.steps !== undefined || command.bypassesMulti;
  }

  /** Queues the command if MULTI is open. Turns WATCH and EXEC into node commands that carry this transaction's state. */
  enter(command: Command, words: Argv, context: CommandContext): TransactionDecision {
    const { name } = command;
    if (this.steps !== undefined && !command.bypassesMulti)
      return { kind: 'reply', reply: this.add(this.steps, { command, words }, context) };
    if (name === 'exec' && this.steps !== undefined) return this.execute(this.steps, context);
    if (name === 'watch') return this.watch({ command, words });
    return { kind: 'execute', command, keys: keysOf(command, words) };
  }

  private add(steps: Step[], { command, words }: Step, context: CommandContext): Reply {
    const way = redirect(command, words, context);
    // If the slot has no leader right now, the command is queued anyway, and EXEC waits for a
    // leader.
    if (way !== undefined && !(way instanceof Promise)) {
      this.isSpoilt = true;
      return way;
    }
    const bytes = words.reduce((sum, { byteLength }) => sum + byteLength, 0);
    if (command.kind === 'node' && !command.flags.includes('fast'))
      return this.refuse(command.name, 'ERR Command not allowed inside a transaction');
    if (steps.length >= stepsMax)
      return this.refuse(command.name, `ERR a transaction has more than ${stepsMax} commands`);
    if (this.bytes + bytes > this.bytesMax)
      return this.refuse(command.name, `ERR a transaction has more than ${this.bytesMax} bytes`);
    this.bytes += bytes;
    steps.push({ command, words });
    return { kind: 'status', text: 'QUEUED' };
  }

  private watch({ command, words: asked }: Step): TransactionDecision {
    if (this.steps !== undefined)
      return { kind: 'reply', reply: error('ERR WATCH inside MULTI is not allowed') };
    const words = asked.filter((word, at) => at === 0 || !this.watched.has(nameOf(word)));
    // Keys that are already watched are not recorded again, so that a client that repeats WATCH
    // without EXEC cannot exhaust memory.
    if (words.length === 1 && asked.length > 1) return { kind: 'reply', reply: ok };
    const count = this.watches.reduce((sum, each) => sum + each.words.length - 1, 0);
    if (count + words.length - 1 > watchedMax)
      return {
        kind: 'reply',
        reply: error(
          `ERR a connection can watch ${watchedMax} keys: end some with UNWATCH or EXEC`,
        ),
      };
    const watch: Watch = { words, reply: undefined, position: '' };
    this.watches = [...this.watches, watch];
    const run = async (_: Argv, context: CommandContext): Promise<Reply> => {
      const [reply, position] = await readWatched({ command, words }, context);
      if (reply.kind === 'error') {
        this.watches = this.watches.filter((each) => each !== watch);
        return reply;
      }
      watch.reply = encodeReply(reply, context.caller.version);
      watch.position = position;
      if (this.watches.includes(watch))
        for (const key of words.slice(1)) this.watched.add(nameOf(key));
      return ok;
    };
    return {
      kind: 'execute',
      command: define.node('watch', -1, run),
      keys: keysOf(command, words),
    };
  }

  private execute(steps: readonly Step[], { caller }: CommandContext): TransactionDecision {
    const { watches, isSpoilt } = this;
    this.forget();
    if (isSpoilt)
      return {
        kind: 'reply',
        reply: error('EXECABORT Transaction discarded because of previous errors.'),
      };
    // Permissions are checked again, because they may have changed since the commands were queued.
    for (const { command, words } of steps) {
      const refusal = refusalOf(command, words, caller);
      if (refusal !== undefined) return { kind: 'reply', reply: aborted(refusal) };
    }
    const run = (_: Argv, context: CommandContext): Promise<Reply> =>
      carryOutAll(steps, watches, context);
    const keys = [
      ...watches.flatMap(({ words }) => words.slice(1)),
      ...steps.flatMap(({ command, words }) => keysOf(command, words)),
    ];
    const publishes = steps.some(({ command }) => command.publishes);
    const command = define.node('exec', -1, run, { findKeys: () => keys, publishes });
    return { kind: 'execute', command, keys };
  }
}

const aborted = (problem: string): Reply =>
  error(`EXECABORT Transaction discarded because of: ${problem.replace('ERR ', '')}`);

/**
 * Executes WATCH, and returns the keys' revisions (or an error reply) together with the slot's
 * position. Never rejects.
 */
async function readWatched(
  { command, words }: Step,
  context: CommandContext,
): Promise<readonly [Reply, string]> {
  const { store, caller } = context;
  let position = '';
  const run = async (): Promise<Reply> => {
    const work = { commands: [words], version: caller.version, wantPosition: true };
    const [reply, second = nil] = await executeSlotJob(work, store);
    const told = readReply(second);
    if (told.kind === 'bulk') position = Buffer.from(told.value).toString();
    return reply ?? error('ERR internal error: no reply');
  };
  const { name, arity, flags, keys } = command;
  const reply = await dispatchCommandAsync(
    define.node(name, arity, run, { flags, keys }),
    words,
    context,
  );
  return [reply, position];
}

async function carryOutAll(
  steps: readonly Step[],
  watches: readonly Watch[],
  context: CommandContext,
): Promise<Reply> {
  const { store, caller } = context;
  const expected = watches.flatMap(({ reply }) => reply ?? []);
  // A WATCH has failed, and the client pipelined EXEC without waiting for that error. The
  // transaction must abort.
  if (expected.length < watches.length) return nilArray;
  const watchedAt = watches.map(({ position }) => position);
  const together = steps.filter(({ command }) => command.kind === 'slot');
  const commands = [...watches, ...together].map(({ words }) => words);
  const work = { commands, expected, watchedAt, version: caller.version };
  const replies = commands.length === 0 ? [] : await executeSlotJob(work, store);
  if (replies.length < commands.length) return nilArray;
  const found = new Map(together.map((step, at) => [step, replies[watches.length + at]]));
  const all: Reply[] = [];
  for (const step of steps)
    all.push(found.get(step) ?? (await dispatchCommandAsync(step.command, step.words, context)));
  return array(all);
}
