/** The model of sorted sets. Few scores occur, so that the members often decide the order. */
import type { Draws } from './draws.js';
import {
  compareText,
  countChanges,
  key,
  toPairs,
  toSlice,
  type ModelCommand,
  type TypeModel,
} from './type-model.js';

type Scores = Map<string, number>;
type Scored = readonly [member: string, score: number];
type Command = ModelCommand<Scores>;

function sort(scores: Iterable<Scored>, isReversed = false): Scored[] {
  const sorted = [...scores].sort(([a, x], [b, y]) => x - y || compareText(a, b));
  return isReversed ? sorted.toReversed() : sorted;
}

const toReply = (selected: readonly Scored[]): string[] => selected.flat().map(String);
const drawScore = ({ random }: Draws): number => random.integer(-2, 4);
const isBetween =
  (min: number, max: number) =>
  ([, score]: Scored): boolean =>
    score >= min && score <= max;

function remove(scores: Scores, selected: readonly Scored[]): readonly Scored[] {
  for (const [member] of selected) scores.delete(member);
  return selected;
}

function readRange(start: number, stop: number, isReversed: boolean): Command {
  return {
    words: ['ZRANGE', key, start, stop, ...(isReversed ? ['REV'] : []), 'WITHSCORES'],
    run: (scores) => toReply(sort(scores, isReversed).slice(...toSlice(scores.size, start, stop))),
  };
}

function drawAddition(draws: Draws): Command {
  const added = draws.several(8, (): Scored => [draws.name(), drawScore(draws)]);
  return {
    words: ['ZADD', key, ...added.flatMap(([member, score]) => [score, member])],
    run: (scores) => {
      const { size } = scores;
      for (const [member, score] of added) scores.set(member, score);
      return scores.size - size;
    },
  };
}

function drawRemoval(draws: Draws, likely: Scores): Command {
  const { random } = draws;
  const [count, isReversed, score] = [random.integer(1, 3), random.chance(0.5), drawScore(draws)];
  const start = draws.index(likely.size);
  const names = draws.several(2, () => draws.name());
  const [outermost = draws.name()] = sort(likely, isReversed)[0] ?? [];
  return draws.oneOf<Command>(
    () => ({
      words: ['ZREM', key, outermost, ...names],
      run: (scores) => countChanges([outermost, ...names], (name) => scores.delete(name)),
    }),
    () => ({
      words: [isReversed ? 'ZPOPMAX' : 'ZPOPMIN', key, count],
      run: (scores) => toReply(remove(scores, sort(scores, isReversed).slice(0, count))),
    }),
    () => ({
      words: ['ZREMRANGEBYRANK', key, start, start + count],
      run: (scores) =>
        remove(scores, sort(scores).slice(...toSlice(scores.size, start, start + count))).length,
    }),
    () => ({
      words: ['ZREMRANGEBYSCORE', key, score, score + 1],
      run: (scores) => remove(scores, sort(scores).filter(isBetween(score, score + 1))).length,
    }),
  );
}

export const sortedSetModel: TypeModel<Scores> = {
  name: 'zset',
  create: () => new Map(),
  exists: (scores) => scores.size > 0,
  drawWrite: (draws, likely) => [
    draws.random.chance(likely.size < 8 ? 0.6 : 0.3)
      ? drawAddition(draws)
      : drawRemoval(draws, likely),
  ],
  drawRead: (draws, { size }) => {
    const { random } = draws;
    const [isReversed, member, offset] = [random.chance(0.5), draws.name(), random.integer(0, 6)];
    const min = drawScore(draws) - 1;
    const max = min + random.integer(0, 6);
    return draws.oneOf<Command>(
      () => readRange(0, -1, isReversed),
      () => readRange(draws.index(size), draws.index(size), isReversed),
      () => ({
        words: ['ZRANGE', key, ...(isReversed ? [max, min, 'REV'] : [min, max])].concat([
          'BYSCORE',
          'LIMIT',
          offset,
          4,
          'WITHSCORES',
        ]),
        run: (scores) =>
          toReply(
            sort(scores, isReversed)
              .filter(isBetween(min, max))
              .slice(offset, offset + 4),
          ),
      }),
      () => ({
        words: ['ZCOUNT', key, min, max],
        run: (scores) => [...scores].filter(isBetween(min, max)).length,
      }),
      () => ({
        words: [isReversed ? 'ZREVRANK' : 'ZRANK', key, member],
        run: (scores) =>
          scores.has(member)
            ? sort(scores, isReversed).findIndex(([name]) => name === member)
            : null,
      }),
    );
  },
  readAll: [readRange(0, -1, false)],
  convertDump: (strings) => [
    toReply(sort(toPairs(strings).map(([member, score]) => [member, Number(score)]))),
  ],
};
