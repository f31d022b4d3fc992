/** The model of lists, which change at both ends and in the middle. */
import type { Draws } from './draws.js';
import { key, toSlice, type ModelCommand, type TypeModel } from './type-model.js';

type Command = ModelCommand<string[]>;

function readRange(start: number, stop: number): Command {
  return {
    words: ['LRANGE', key, start, stop],
    run: (list) => list.slice(...toSlice(list.length, start, stop)),
  };
}

function trim(start: number, stop: number): Command {
  return {
    words: ['LTRIM', key, start, stop],
    run: (list) => {
      list.splice(0, Infinity, ...list.slice(...toSlice(list.length, start, stop)));
      return 'OK';
    },
  };
}

function drawPush(draws: Draws): Command {
  const added = draws.several(6, () => (draws.random.chance(0.3) ? draws.name() : draws.value()));
  return draws.random.chance(0.5)
    ? { words: ['RPUSH', key, ...added], run: (list) => list.push(...added) }
    : { words: ['LPUSH', key, ...added], run: (list) => list.unshift(...added.toReversed()) };
}

/** Replaces the list by one element that about fills a packed record, together with its length. */
function drawRefill(draws: Draws): Command[] {
  const { packedBytesMax } = draws.thresholds;
  const added = draws.value(draws.near(packedBytesMax - (packedBytesMax > 128 ? 2 : 1)));
  return [trim(1, 0), { words: ['RPUSH', key, added], run: (list) => list.push(added) }];
}

function drawRemoval(draws: Draws, likely: readonly string[]): Command {
  const { random } = draws;
  const count = random.integer(1, 4);
  const [start, stop] = [random.integer(0, 4), -random.integer(1, 4)];
  const element = random.pick(likely) ?? draws.name();
  return draws.oneOf<Command>(
    () => ({
      words: ['LPOP', key, count],
      run: (list) => (list.length === 0 ? null : list.splice(0, count)),
    }),
    () => ({
      words: ['RPOP', key, count],
      run: (list) => (list.length === 0 ? null : list.splice(-count).toReversed()),
    }),
    () => trim(start, stop),
    () => (random.chance(0.5) ? trim(0, count) : trim(-count, -1)),
    () => ({
      words: ['LREM', key, -1, element],
      run: (list) =>
        list.includes(element) ? list.splice(list.lastIndexOf(element), 1).length : 0,
    }),
  );
}

function drawEdit(draws: Draws, likely: readonly string[]): Command {
  const [index, added] = [draws.index(likely.length), draws.value()];
  const pivot = likely.at(index) ?? draws.name();
  return draws.oneOf<Command>(
    () => ({
      words: ['LSET', key, index, added],
      run: (list) => (list.at(index) === undefined ? '-ERR' : (list.splice(index, 1, added), 'OK')),
    }),
    () => ({
      words: ['LINSERT', key, 'BEFORE', pivot, added],
      run: (list) => {
        if (!list.includes(pivot)) return list.length === 0 ? 0 : -1;
        list.splice(list.indexOf(pivot), 0, added);
        return list.length;
      },
    }),
    () => ({
      words: ['LMOVE', key, key, 'RIGHT', 'LEFT'],
      run: (list) => (list.unshift(...list.splice(-1)), list[0] ?? null),
    }),
  );
}

export const listModel: TypeModel<string[]> = {
  name: 'list',
  create: () => [],
  exists: (list) => list.length > 0,
  drawWrite: (draws, likely) => {
    if (draws.random.chance(0.1)) return drawRefill(draws);
    if (draws.random.chance(likely.length < 10 ? 0.6 : 0.2)) return [drawPush(draws)];
    return [draws.random.chance(0.7) ? drawRemoval(draws, likely) : drawEdit(draws, likely)];
  },
  drawRead: (draws, likely) => {
    const index = draws.index(likely.length);
    const element = likely.at(index) ?? draws.name();
    return draws.oneOf<Command>(
      () => readRange(index, draws.index(likely.length)),
      () => ({ words: ['LLEN', key], run: (list) => list.length }),
      () => ({ words: ['LINDEX', key, index], run: (list) => list.at(index) ?? null }),
      () => ({
        words: ['LPOS', key, element, 'RANK', -1],
        run: (list) => (list.includes(element) ? list.lastIndexOf(element) : null),
      }),
    );
  },
  readAll: [readRange(0, -1)],
  convertDump: (strings) => [strings],
};
