/** Executes Redis commands directly on a shard, without a connection. */
import { defaultLimits } from '../../../src/config/limits.js';
import { KvError } from '../../../src/runtime/errors.js';
import { encodeReply } from '../../../src/resp/protocol/reply.js';
import { buildJobRequest } from '../../../src/resp/execution/slot-job.js';
import { Call } from '../../../src/shard/base/call.js';
import type { ServedShard } from './served-shard.js';

/** Runs a Redis command on the shard, and returns the last line of its reply, or the code of its error. */
export async function run(served: ServedShard, line: string): Promise<string> {
  const commands = [line.split(' ').map((word) => Buffer.from(word))];
  const { job: work, isRead } = buildJobRequest({ commands, version: 2 }, defaultLimits);
  try {
    const [reply] = await (isRead
      ? served.shard.executeReadOnly(work)
      : served.shard.execute(work, new Call()));
    return (reply && encodeReply(reply, 2).toString().trim().split('\r\n').at(-1)) ?? '';
  } catch (error) {
    if (error instanceof KvError) return error.code;
    throw error;
  }
}
