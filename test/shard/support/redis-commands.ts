/** Executes Redis commands directly on a shard, without a connection. */
import { KvError } from '../../../src/runtime/errors.js';
import { encodeReply } from '../../../src/resp/protocol/reply.js';
import { Call } from '../../../src/shard/base/call.js';
import type { ServedShard } from './served-shard.js';
import { buildTestJob } from '../../resp/support/test-job.js';

/** Runs a Redis command on the shard, and returns the last line of its reply, or the code of its error. */
export async function run(served: ServedShard, line: string): Promise<string> {
  const commands = [line.split(' ').map((word) => Buffer.from(word))];
  const { job: work, isRead } = buildTestJob({ commands, version: 2 });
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
