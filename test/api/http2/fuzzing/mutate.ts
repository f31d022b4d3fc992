/**
 * Mutates fuzzing inputs, mostly frame by frame, because a wrong frame length would mask all later
 * frames.
 */
import { FrameType } from '../../../../src/api/http2/frames.js';
import type { SimRandom } from '../../../sim/random.js';
import { integer, string } from '../hpack-writer.js';
import { END, frame, requestBlock, u32, WHOLE, type Frame } from '../raw-peer.js';
import { framesIn } from './models.js';

const inputBytesMax = 1024;
const numbers = [
  0,
  1,
  2,
  3,
  61,
  62,
  63,
  127,
  256,
  4097,
  16_384,
  65_535,
  2 ** 24,
  2 ** 31 - 65_536,
  2 ** 31 - 1,
  2 ** 31,
];
const paths =
  '/ /echo /hang /early /hoard /skip /skip /urgent /size/9 /size/70000 /head/17000'.split(' ');
const names = 'te content-length connection :authority :path x X'.split(' ');
const values = ['', '0', '3', 'trailers', '\n', ' \xff', 'v'.repeat(90)];

/** Returns a mutation of `input`, which may include frames taken from `other`. */
export function mutate(input: Buffer, other: Buffer, random: SimRandom): Buffer {
  const { frames } = framesIn(input);
  do changeFrames(frames, other, random);
  while (random.chance(0.6));
  const bytes = Buffer.concat(
    frames.map(({ type, flags, streamId, payload }) => frame(type, flags, streamId, payload)),
  );
  return (random.chance(0.1) ? changeBytes(bytes, random) : bytes).subarray(0, inputBytesMax);
}

function changeFrames(frames: Frame[], other: Buffer, random: SimRandom): void {
  const at = random.integer(0, frames.length);
  const old = frames[at];
  if (old === undefined) {
    frames.push(newFrame(random));
    return;
  }
  const copies = (step: number): Frame[] =>
    Array.from({ length: random.integer(2, 8) }, (_, n) => ({
      ...old,
      streamId: old.streamId + step * n,
    }));
  const replace = random.weighted<() => Frame[]>([
    [() => [], 3],
    [() => [{ ...old, payload: changeBytes(old.payload, random) }], 10],
    [() => [{ ...old, flags: old.flags ^ (1 << random.integer(0, 7)) }], 2],
    [() => [{ ...old, type: random.integer(0, 10) }], 1],
    [() => [{ ...old, streamId: random.integer(0, 9) }], 1],
    [() => [old, { ...newFrame(random), streamId: old.streamId }], 3],
    [() => [old, ...framesIn(other).frames.slice(-random.integer(1, 3))], 2],
    [() => copies(2 * random.integer(0, 1)), 1],
    [() => continued(old, random.integer(0, old.payload.length)), 1],
  ]);
  frames.splice(at, 1, ...replace());
}

function continued(whole: Frame, at: number): Frame[] {
  return [
    { ...whole, flags: whole.flags & ~WHOLE, payload: whole.payload.subarray(0, at) },
    { ...whole, type: FrameType.CONTINUATION, payload: whole.payload.subarray(at) },
  ];
}

function newFrame(random: SimRandom): Frame {
  const flags = WHOLE | (random.chance(0.5) ? END : 0);
  const streamId = 2 * random.integer(0, 4) + 1;
  if (random.chance(0.3))
    return {
      type: FrameType.HEADERS,
      flags,
      streamId,
      payload: requestBlock(random.pick(paths) ?? ''),
    };
  const type = random.integer(0, 10);
  return { type, flags, streamId: random.chance(0.4) ? 0 : streamId, payload: piece(random) };
}

function changeBytes(bytes: Buffer, random: SimRandom): Buffer {
  const at = random.chance(0.25) ? bytes.length : random.integer(0, bytes.length);
  const length = random.integer(1, 12);
  const [added, removed] = random.weighted<() => [Buffer, number]>([
    [() => [Buffer.of((bytes[at] ?? 0) ^ (1 << random.integer(0, 7))), 1], 2],
    [() => [Buffer.of(random.integer(0, 255)), 1], 1],
    [() => [Buffer.alloc(length, 0xff), length], 1],
    [() => [Buffer.alloc(0), length], 2],
    [() => [bytes.subarray(at), 0], 1],
    [() => [piece(random), 0], 4],
  ])();
  return Buffer.concat([bytes.subarray(0, at), added, bytes.subarray(at + removed)]);
}

/** Returns random bytes, a number, a setting or a fragment of a header block. */
function piece(random: SimRandom): Buffer {
  const number = random.pick(numbers) ?? 0;
  const text = (from: readonly string[]): Buffer =>
    string(random.pick(from) ?? '', random.chance(0.5));
  return random.weighted<() => Buffer>([
    [() => Buffer.from(Array.from({ length: random.integer(0, 9) }, () => random.bits())), 3],
    [() => u32(number), 2],
    [() => Buffer.concat([Buffer.of(0, random.integer(0, 7)), u32(number)]), 2],
    [() => integer(number, 7, 0x80), 1],
    [() => integer(number, 5, 0x20), 1],
    [
      () =>
        Buffer.concat([Buffer.of(random.pick([0, 0x10, 0x40]) ?? 0), text(names), text(values)]),
      3,
    ],
  ])();
}
