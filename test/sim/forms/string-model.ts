/** The model of strings, with writes and reads at the thresholds and at the borders of chunks. */
import { chunkBytes } from '../../../src/shard/values/string/chunk-codec.js';
import type { Draws } from './draws.js';
import { key, type ModelCommand, type TypeModel } from './type-model.js';

export interface Text {
  text: string;
}

export function append(part: string): ModelCommand<Text> {
  return { words: ['APPEND', key, part], run: (value) => (value.text += part).length };
}

export const readLength: ModelCommand<Text> = {
  words: ['STRLEN', key],
  run: ({ text }) => text.length,
};

export const readText: ModelCommand<Text> = {
  words: ['GET', key],
  run: ({ text }) => text || null,
};

function drawBorder(draws: Draws): number {
  const { rewrittenStringBytesMax: rewritten } = draws.thresholds;
  return draws.near(draws.random.pick([8, rewritten, chunkBytes, 2 * chunkBytes + 8]) ?? 0);
}

function overwrite(value: Text, offset: number, part: string): number {
  const { text } = value;
  value.text = text.slice(0, offset).padEnd(offset, '\0') + part + text.slice(offset + part.length);
  return value.text.length;
}

export const stringModel: TypeModel<Text> = {
  name: 'string',
  create: () => ({ text: '' }),
  exists: ({ text }) => text !== '',
  drawWrite: (draws) => [
    draws.oneOf<ModelCommand<Text>>(
      () => append(draws.value()),
      () => {
        const { recordStringBytesMax } = draws.thresholds;
        const text = draws.value(draws.random.chance(0.5) ? draws.near(recordStringBytesMax) : 0);
        return { words: ['SET', key, text], run: (value) => ((value.text = text), 'OK') };
      },
      () => {
        const part = draws.value();
        const offset = Math.max(0, drawBorder(draws) - draws.random.integer(0, 1) * part.length);
        return {
          words: ['SETRANGE', key, offset, part],
          run: (value) => overwrite(value, offset, part),
        };
      },
      () => {
        // Only the lowest bit of a byte changes, so that the text remains ASCII.
        const [offset, bit] = [drawBorder(draws), draws.random.integer(0, 1)];
        return {
          words: ['SETBIT', key, 8 * offset + 7, bit],
          run: (value) => {
            const old = value.text.codePointAt(offset) ?? 0;
            overwrite(value, offset, String.fromCodePoint((old & ~1) | bit));
            return old & 1;
          },
        };
      },
    ),
  ],
  drawRead: (draws) =>
    draws.oneOf(
      () => readLength,
      () => readText,
      () => {
        const from = drawBorder(draws) - 4;
        const to = from + draws.random.integer(0, 12);
        return { words: ['GETRANGE', key, from, to], run: ({ text }) => text.slice(from, to + 1) };
      },
    ),
  readAll: [readText],
  convertDump: ([text = null]) => [text],
};
