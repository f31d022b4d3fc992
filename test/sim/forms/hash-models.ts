/**
 * The models of sets, hashes, and hashes whose fields expire. The model has no clock, so an expiry lies
 * far beyond the run, or else its field is *brief*. Brief fields expire within the run, and are left out
 * of all replies. They come with a lasting field, so that they never decide whether their key exists.
 */
import type { RedisValue } from '../../support/redis-client.js';
import type { Draws } from './draws.js';
import {
  compareText,
  countChanges,
  key,
  toArray,
  toPairs,
  type ModelCommand,
  type TypeModel,
} from './type-model.js';

type Hash = Map<string, { readonly value: string; readonly expires: boolean }>;
type Command = ModelCommand<Hash>;

export const farExpiryMs = 1e9;
const briefPrefix = '~';

const sortMembers = (reply: RedisValue): string[] => toArray(reply).map(String).sort();
const readMembers: ModelCommand<Set<string>> = {
  words: ['SMEMBERS', key],
  run: (set) => [...set].sort(),
  normalize: sortMembers,
};

export const setModel: TypeModel<Set<string>> = {
  name: 'set',
  create: () => new Set(),
  exists: (set) => set.size > 0,
  drawWrite: (draws) => {
    const names = draws.several(6, () => draws.name());
    const add = (set: Set<string>): number =>
      countChanges(names, (name) => !set.has(name) && set.add(name).has(name));
    const remove = (set: Set<string>): number => countChanges(names, (name) => set.delete(name));
    return draws.random.chance(0.55)
      ? [{ words: ['SADD', key, ...names], run: add }]
      : [{ words: ['SREM', key, ...names], run: remove }];
  },
  drawRead: (draws) => {
    const names = draws.several(8, () => draws.name());
    return draws.oneOf<ModelCommand<Set<string>>>(
      () => readMembers,
      () => ({ words: ['SCARD', key], run: (set) => set.size }),
      () => ({
        words: ['SMISMEMBER', key, ...names],
        run: (set) => names.map((name) => Number(set.has(name))),
      }),
    );
  },
  readAll: [readMembers],
  convertDump: (strings) => [sortMembers(strings)],
};

function sortFields(reply: RedisValue): RedisValue {
  return toPairs(toArray(reply))
    .filter(([name]) => !name.startsWith(briefPrefix))
    .sort(([a], [b]) => compareText(a, b));
}

const readFields: Command = {
  words: ['HGETALL', key],
  run: (hash) => sortFields([...hash].flatMap(([name, { value }]) => [name, value])),
  normalize: sortFields,
};

function setFields(fields: readonly (readonly [string, string])[], expires = false): Command {
  const options = ['PX', farExpiryMs, 'FIELDS', fields.length];
  return {
    words: [expires ? 'HSETEX' : 'HSET', key, ...(expires ? options : []), ...fields.flat()],
    run: (hash) => {
      const { size } = hash;
      for (const [name, value] of fields) hash.set(name, { value, expires });
      return expires ? 1 : hash.size - size;
    },
  };
}

function drawChange(draws: Draws, expires: boolean): Command {
  const names = draws.several(6, () => draws.name());
  if (draws.random.chance(0.55))
    return setFields(
      names.map((name) => [name, draws.value()]),
      expires,
    );
  return {
    words: ['HDEL', key, ...names],
    run: (hash) => countChanges(names, (name) => hash.delete(name)),
  };
}

function drawLookup(draws: Draws): Command {
  const names = draws.several(8, () => draws.name());
  return {
    words: ['HMGET', key, ...names],
    run: (hash) => names.map((name) => hash.get(name)?.value ?? null),
  };
}

export const hashModel: TypeModel<Hash> = {
  name: 'hash',
  create: () => new Map(),
  exists: (hash) => hash.size > 0,
  drawWrite: (draws) => [drawChange(draws, false)],
  drawRead: (draws) =>
    draws.oneOf<Command>(
      () => readFields,
      () => drawLookup(draws),
      () => ({ words: ['HLEN', key], run: (hash) => hash.size }),
    ),
  readAll: [readFields],
  convertDump: (strings) => [sortFields(strings)],
};

function drawExpiryChange(draws: Draws): Command {
  const names = [...new Set(draws.several(6, () => draws.name()))];
  const expires = draws.random.chance(0.5);
  const start = expires ? ['HPEXPIRE', key, farExpiryMs] : ['HPERSIST', key];
  return {
    words: [...start, 'FIELDS', names.length, ...names],
    run: (hash) =>
      names.map((name) => {
        const field = hash.get(name);
        if (field === undefined) return -2;
        hash.set(name, { ...field, expires });
        return expires || field.expires ? 1 : -1;
      }),
  };
}

function drawBriefFields(draws: Draws): Command[] {
  const fields = draws.several(6, () => [briefPrefix + draws.name(), draws.value()]);
  const options = ['PX', Math.ceil(draws.random.tailed(1, 600)), 'FIELDS', fields.length];
  return [
    setFields([['lasting', draws.value()]]),
    { words: ['HSETEX', key, ...options, ...fields.flat()], run: () => 1 },
  ];
}

export const expiringHashModel: TypeModel<Hash> = {
  ...hashModel,
  name: 'fields',
  drawWrite: (draws) =>
    draws.oneOf(
      () => [drawChange(draws, true)],
      () => [drawChange(draws, false)],
      () => [drawExpiryChange(draws)],
      () => drawBriefFields(draws),
    ),
  drawRead: (draws) =>
    draws.oneOf<Command>(
      () => readFields,
      () => drawLookup(draws),
      () => {
        const names = draws.several(8, () => draws.name());
        return {
          words: ['HTTL', key, 'FIELDS', names.length, ...names],
          run: (hash) =>
            names.map((name) => (hash.has(name) ? (hash.get(name)?.expires ? 1 : -1) : -2)),
          normalize: (reply) => toArray(reply).map((seconds) => Math.min(1, Number(seconds))),
        };
      },
    ),
};
