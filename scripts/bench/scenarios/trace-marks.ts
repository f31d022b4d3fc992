/**
 * Records a timestamp at each step of a put. It is preloaded with `--import`, so the server itself
 * needs no instrumentation. On exit it writes the latest timestamps to the directory BENCH_TRACE.
 * All processes use the same clock.
 */
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { RawNode, type Message } from '../../../raft/index.js';
import { FrameReader } from '../../../src/api/http2/frame-reader.js';
import { ServerStream } from '../../../src/api/http2/server-stream.js';
import { Driver } from '../../../src/group/driver.js';
import { ShardMachine } from '../../../src/shard/apply/shard-machine.js';

export interface StepTimestamp {
  readonly step: 'read' | 'proposed' | 'entry' | 'synced' | 'acknowledged' | 'applying' | 'replied';
  /** Time of the step on the system's monotonic clock, in microseconds. */
  readonly atUs: number;
}

const timestampBufferLength = 40_000;
const timestampRingBuffer: StepTimestamp[] = [];
let recordedTimestampCount = 0;

/** Wraps a method so that each call records a timestamp for the step that `stepOf` returns. */
function instrumentMethod<T extends object>(
  prototype: T,
  name: keyof T,
  stepOf: (first: unknown) => StepTimestamp['step'] | undefined,
): void {
  const method = prototype[name] as (...given: unknown[]) => unknown;
  Reflect.set(prototype, name, function (this: T, ...given: unknown[]) {
    const step = stepOf(given[0]);
    if (step !== undefined)
      timestampRingBuffer[recordedTimestampCount++ % timestampBufferLength] = {
        step,
        atUs: Number(process.hrtime.bigint() / 1000n),
      };
    return method.apply(this, given);
  });
}

instrumentMethod(FrameReader.prototype, 'push', () => 'read');
instrumentMethod(Driver.prototype, 'propose', () => 'proposed');
instrumentMethod(RawNode.prototype, 'step', (first) => {
  const message = first as Message;
  if (message.type === 'appendReply') return 'acknowledged';
  return message.type === 'append' && message.entries.length > 0 ? 'entry' : undefined;
});
instrumentMethod(RawNode.prototype, 'persisted', () => 'synced');
instrumentMethod(ShardMachine.prototype, 'apply', () => 'applying');
instrumentMethod(ServerStream.prototype, 'end', () => 'replied');

process.on('exit', () => {
  const folder = process.env['BENCH_TRACE'];
  if (folder !== undefined)
    writeFileSync(join(folder, `${process.pid}.json`), JSON.stringify(timestampRingBuffer));
});
