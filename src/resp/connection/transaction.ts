/**
 * MULTI, EXEC and WATCH of one connection. Commands wait until EXEC, which carries them out as one piece of work on the
 * values of their slot.
 *
 * At the leader of the slot, WATCH replies with the last change of each key. EXEC begins with the same WATCH again: if
 * the reply is another one by then, a key has changed, and nothing is carried out. A key without a value has no last
 * change, so WATCH also takes the position of the slot, and EXEC asks whether the key had a value since (rule D67).
 */
import { toMapKey } from '../../shard/values/packed.js';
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
  /** Undefined: the keys are not read yet. */
  reply: Buffer | undefined;
  /** Empty if all its keys had values, or if a node of release 0.2.0 answered. */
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
  /** For the words of all commands. */
  private readonly bytesMax: number;
  /** Undefined: commands are carried out as they come. */
  private steps: Step[] | undefined;
  private bytes = 0;
  /** A command was refused: EXEC must not carry out the others. */
  private isSpoilt = false;
  private watches: readonly Watch[] = [];
  /** Keys of those that are read: one that is still on its way may fail. */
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

  /** Takes note of a command that was refused as soon as it was read, and returns the reply. */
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
    // Without a leader EXEC waits for one.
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
    const words = asked.filter((word, at) => at === 0 || !this.watched.has(toMapKey(word)));
    // A client that never ends its transactions must not fill the memory.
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
        for (const key of words.slice(1)) this.watched.add(toMapKey(key));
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
    // Rights may have changed since.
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

/** Returns the reply of WATCH at a replica, or an error, and the position of the slot. Never rejects. */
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
  // The client did not wait for the reply of a WATCH that has failed.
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
