/** The model of streams with one consumer group. All ids begin with `1-`, so the model needs no clock. */
import { decodeRows } from '../../../src/backup/values/dump-item.js';
import type { RedisValue } from '../../support/redis-client.js';
import type { Draws } from './draws.js';
import { countChanges, key, toArray, type ModelCommand, type TypeModel } from './type-model.js';

interface Stream {
  exists: boolean;
  /** The values by sequence number, in ascending order. */
  readonly entries: Map<number, string>;
  nextNumber: number;
  /** `pending` has the consumer of each pending entry, in ascending order. */
  group: { nextNumber: number; readonly pending: Map<number, string> } | undefined;
}
type Command = ModelCommand<Stream>;

const toId = (number: number): string => `1-${number}`;
const toEntry = ([number, value]: readonly [number, string]): RedisValue => [
  toId(number),
  ['field', value],
];

/** Returns a number near the stream's entries. */
function drawNumber({ random }: Draws, { entries, nextNumber }: Stream): number {
  const [first = nextNumber] = entries.keys();
  return random.integer(Math.max(0, first - 2), nextNumber);
}

function removeEntries({ entries }: Stream, numbers: readonly number[]): number {
  return countChanges(numbers, (number) => entries.delete(number));
}

function add(value: string): Command {
  return {
    words: ['XADD', key, '1-*', 'field', value],
    run: (stream) => {
      stream.exists = true;
      stream.entries.set(stream.nextNumber, value);
      return toId(stream.nextNumber++);
    },
  };
}

function drawRemoval(draws: Draws, likely: Stream): Command {
  const [length, first] = [draws.random.integer(0, 6), drawNumber(draws, likely)];
  const numbers = draws.several(3, () => drawNumber(draws, likely));
  return draws.oneOf<Command>(
    () => ({
      words: ['XTRIM', key, 'MAXLEN', length],
      run: (stream) => removeEntries(stream, [...stream.entries.keys()].toReversed().slice(length)),
    }),
    () => ({
      words: ['XTRIM', key, 'MINID', toId(first)],
      run: (stream) =>
        removeEntries(
          stream,
          [...stream.entries.keys()].filter((number) => number < first),
        ),
    }),
    () => ({
      words: ['XDEL', key, ...numbers.map(toId)],
      run: (stream) => removeEntries(stream, numbers),
    }),
  );
}

const createGroup: Command = {
  words: ['XGROUP', 'CREATE', key, 'group', 0, 'MKSTREAM'],
  run: (stream) => {
    if (stream.group !== undefined) return '-BUSYGROUP';
    Object.assign(stream, { exists: true, group: { nextNumber: 0, pending: new Map() } });
    return 'OK';
  },
};

const destroyGroup: Command = {
  words: ['XGROUP', 'DESTROY', key, 'group'],
  run: (stream) => {
    const { exists, group } = stream;
    stream.group = undefined;
    return exists ? Number(group !== undefined) : '-ERR';
  },
};

function deliver(consumer: string, count: number): Command {
  return {
    words: ['XREADGROUP', 'GROUP', 'group', consumer, 'COUNT', count, 'STREAMS', key, '>'],
    run: ({ entries, group }) => {
      if (group === undefined) return '-NOGROUP';
      const found = [...entries].filter(([number]) => number >= group.nextNumber).slice(0, count);
      for (const [number] of found) {
        group.pending.set(number, consumer);
        group.nextNumber = number + 1;
      }
      return found.length === 0 ? null : found.map(toEntry);
    },
    normalize: (reply) => (reply === null ? null : (toArray(toArray(reply)[0])[1] ?? null)),
  };
}

function deleteConsumer(consumer: string): Command {
  return {
    words: ['XGROUP', 'DELCONSUMER', key, 'group', consumer],
    run: ({ exists, group }) => {
      if (group === undefined) return exists ? '-NOGROUP' : '-ERR';
      const { pending } = group;
      return countChanges([...pending], ([n, owner]) => owner === consumer && pending.delete(n));
    },
  };
}

function drawGroupCommand(draws: Draws, likely: Stream): Command {
  const { random } = draws;
  if (likely.group === undefined) return createGroup;
  const consumer = random.pick(['alice', 'bob']) ?? '';
  if (random.chance(0.25)) return random.chance(0.3) ? destroyGroup : deleteConsumer(consumer);
  if (random.chance(0.7)) return deliver(consumer, random.integer(1, 5));
  const pending = [...likely.group.pending.keys()];
  const numbers = draws.several(3, () => random.pick(pending) ?? 0);
  return {
    words: ['XACK', key, 'group', ...numbers.map(toId)],
    run: ({ group }) => countChanges(numbers, (number) => group?.pending.delete(number) === true),
  };
}

const readEntries: Command = {
  words: ['XRANGE', key, '-', '+'],
  run: ({ entries }) => [...entries].map(toEntry),
};

const readPending: Command = {
  words: ['XPENDING', key, 'group', '-', '+', 1000],
  run: ({ group }) =>
    group === undefined ? '-NOGROUP' : [...group.pending].map(([n, owner]) => [toId(n), owner]),
  normalize: (reply) => toArray(reply).map((row) => toArray(row).slice(0, 2)),
};

export const streamModel: TypeModel<Stream> = {
  name: 'stream',
  create: () => ({ exists: false, entries: new Map(), nextNumber: 0, group: undefined }),
  exists: ({ exists }) => exists,
  drawWrite: (draws, likely) => {
    if (draws.random.chance(likely.entries.size < 8 ? 0.5 : 0.1))
      return draws.several(5, () => add(draws.value()));
    return [
      draws.random.chance(0.5) ? drawRemoval(draws, likely) : drawGroupCommand(draws, likely),
    ];
  },
  drawRead: (draws, likely) => {
    const [last, count] = [drawNumber(draws, likely) + 2, draws.random.integer(1, 12)];
    return draws.oneOf<Command>(
      () => readEntries,
      () => readPending,
      () => ({ words: ['XLEN', key], run: ({ entries }) => entries.size }),
      () => ({
        words: ['XREVRANGE', key, toId(last), '-', 'COUNT', count],
        run: ({ entries }) =>
          [...entries]
            .filter(([n]) => n <= last)
            .toReversed()
            .slice(0, count)
            .map(toEntry),
      }),
    );
  },
  readAll: [readEntries, readPending],
  convertDump: (strings) => {
    const rows = [...decodeRows(strings.map((each) => Buffer.from(each)))];
    const select = (kind: string): string[][] =>
      rows.map((row) => row.map(String)).filter(([first]) => first === kind);
    return [
      select('ENTRY').map(([, id = '', ...fields]) => [id, fields]),
      select('GROUP').length === 0 ? '-NOGROUP' : select('PENDING').map((row) => row.slice(2, 4)),
    ];
  },
};
