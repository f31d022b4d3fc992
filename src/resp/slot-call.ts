/** Brings a slot command to the leader of its slot, by the shortest way for its form. */
import { KvError } from '../errors.js';
import type { WriteOperation } from '../shard/apply/command.js';
import type { Slot } from '../slots/slot.js';
import { toKvError } from '../wire/status.js';
import { keysOf, type CommandContext, type SlotCommand } from './command.js';
import { operationOf } from './direct-writes.js';
import { array, bulk, error, integer, nil, ok, type Reply } from './reply.js';
import { readReply } from './reply-reader.js';
import { none } from './commands/slot-command.js';
import { workRequest, type Words } from './slot-work.js';

/** What a plan may do better than the operation of the log. */
const beyondOperation: ReadonlySet<string> = new Set(['KV_NOT_INTEGER', 'KV_OUT_OF_RANGE']);

type Context = Pick<CommandContext, 'store' | 'caller' | 'cluster'>;

/** Takes the reply of a command, or why it has none. */
export type SlotDone = (answer: Reply | Error) => void;

/** Throws KvError, or calls `done` once, never synchronously. Most commands come through here, so it makes no promise. */
export function callSlot(
  command: SlotCommand,
  words: Words,
  context: Context,
  done: SlotDone,
): void {
  // Clients of Redis Cluster split such commands themselves.
  const merge = context.cluster === undefined ? merges.get(command.name) : undefined;
  if (merge === undefined) perform(command.name, words, context, done);
  else spread(command, words, context, merge).then(done, failing(done));
}

function perform(name: string, words: Words, context: Context, done: SlotDone): void {
  if (name === 'get') {
    readValue(words, context, done);
    return;
  }
  const operation = operationOf(name, words);
  if (operation === undefined) plan(words, context).then(done, failing(done));
  else writeValue(operation, words, context, done);
}

/** Returns what takes the rejection of a promise, whatever was thrown. */
export function failing(done: SlotDone): (problem: unknown) => void {
  return (problem) => {
    done(problem instanceof Error ? problem : toKvError(problem));
  };
}

/** Turns a call with a callback into a promise, which rejects with an answer that is an error. */
export function promised<T>(begin: (done: (answer: T | Error) => void) => void): Promise<T> {
  return new Promise((resolve, reject) => {
    begin((answer) => {
      if (answer instanceof Error) reject(answer);
      else resolve(answer);
    });
  });
}

async function plan(words: Words, { store, caller }: Context): Promise<Reply> {
  const work = workRequest({ commands: [words], version: caller.version }, store.limits);
  const [reply] = await store.perform(work);
  return reply ?? error('ERR internal error: no reply');
}

function readValue(words: Words, context: Context, done: SlotDone): void {
  context.store.read(words[1] ?? none, (kv) => {
    if (kv === undefined || kv instanceof KvError) done(kv ?? nil);
    // Whether it has expired by now is for the leader to say.
    else if (kv.expiresAtMs > 0) plan(words, context).then(done, failing(done));
    else done(bulk(kv.value));
  });
}

function writeValue(
  operation: WriteOperation,
  words: Words,
  context: Context,
  done: SlotDone,
): void {
  context.store.write(operation, (result) => {
    if (!(result instanceof KvError))
      done(result.kind === 'increment' ? integer(result.value) : ok);
    // Counters of Redis have 64 bits, and errors of their own.
    else if (result.outcome === 'notApplied' && beyondOperation.has(result.code))
      plan(words, context).then(done, failing(done));
    else done(result);
  });
}

// ---- keys in several slots

/** One reply from those of each slot; `places`: of their keys among all keys. */
type Merge = (
  parts: readonly { readonly reply: Reply; readonly places: readonly number[] }[],
) => Reply;

const sum: Merge = (parts) =>
  integer(
    parts.reduce((all, { reply }) => all + (reply.kind === 'integer' ? Number(reply.value) : 0), 0),
  );

const merges: ReadonlyMap<string, Merge> = new Map<string, Merge>([
  ['del', sum],
  ['unlink', sum],
  ['exists', sum],
  ['touch', sum],
  ['mset', () => ok],
  [
    'mget',
    (parts) => {
      const items: Reply[] = [];
      for (const { reply, places } of parts)
        for (const [n, place] of places.entries())
          items[place] = reply.kind === 'array' ? (reply.items[n] ?? nil) : nil;
      return array(items);
    },
  ],
]);

/** The part of each slot is carried out by itself. */
async function spread(
  command: SlotCommand,
  words: Words,
  context: Context,
  merge: Merge,
): Promise<Reply> {
  const [first = none] = words;
  const keys = keysOf(command, words);
  const [, , step] = command.keys;
  const slots = new Map<Slot, number[]>();
  for (const [place, key] of keys.entries()) {
    const slot = context.store.slotOf(key);
    const places = slots.get(slot);
    if (places === undefined) slots.set(slot, [place]);
    else places.push(place);
  }
  const replyTo = (part: Words): Promise<Reply> =>
    promised((done) => {
      perform(command.name, part, context, done);
    });
  if (slots.size <= 1 || (words.length - 1) % step !== 0) return replyTo(words);
  const wordsAt = (place: number): Words => words.slice(1 + place * step, 1 + (place + 1) * step);
  const parts = [...slots.values()].map(async (places) => ({
    places,
    reply: readReply(await replyTo([first, ...places.flatMap(wordsAt)])),
  }));
  const done = await all(parts);
  return done.find(({ reply }) => reply.kind === 'error')?.reply ?? merge(done);
}

/**
 * Resolves when all parts have ended. When some have failed and others have not, the outcome of the whole is unknown,
 * whatever the errors say of their own parts.
 */
export async function all<T>(parts: readonly Promise<T>[]): Promise<T[]> {
  const ended = await Promise.allSettled(parts);
  const failed = ended.filter((each) => each.status === 'rejected');
  const errors = failed.map(({ reason }) => toKvError(reason));
  const [first] = errors;
  if (first === undefined) return Promise.all(parts);
  const isNone =
    failed.length === ended.length && errors.every((each) => each.outcome === 'notApplied');
  throw isNone ? first : partlyApplied(first);
}

/** The error of a command of which one part has failed, while others may have taken effect. */
export function partlyApplied(cause: KvError): KvError {
  return new KvError(cause.message, { code: 'KV_UNKNOWN_OUTCOME', outcome: 'unknown', cause });
}
