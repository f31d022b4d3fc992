/** Runs many `quorate` commands in few processes, because starting one costs more than most commands do. */
import { fork, type ChildProcess } from 'node:child_process';
import { join } from 'node:path';
import { isDeepStrictEqual } from 'node:util';
import { isFullSize } from '../../support/cases.js';
import type { CommandRequest, Ended } from './command-worker.js';
import { splitVariables } from './node-hosts.js';

/** These commands read no standard input, handle no signals, start no processes and keep no state. */
const reusablePattern =
  /^(kv (?!load|dump|shell|watch)|backup (list|show|verify|prune)|get|put|del|status|cluster|node|shard|slot|migration|auth|lease)/;
/** A worker has this environment, and takes only the variables QUORATE_* from each command. */
const workerVariables = splitVariables({ ...process.env, NO_COLOR: '1' }).others;

const idleWorkers = new Set<ChildProcess>();

/** At full size, every command gets its own process. S3 credentials belong to a process too. */
export function fitsWorker({ args, env }: CommandRequest): boolean {
  const line = args.join(' ');
  const { options, others } = splitVariables(env);
  return (
    !isFullSize &&
    reusablePattern.test(line) &&
    !line.includes('s3://') &&
    options['QUORATE_UNBUNDLED'] === undefined &&
    isDeepStrictEqual(others, workerVariables)
  );
}

function startWorker({ env }: CommandRequest): ChildProcess {
  const program = join(import.meta.dirname, 'command-worker.js');
  const worker = fork(program, { env, stdio: ['ignore', 'ignore', 'inherit', 'ipc'] });
  return worker.once('exit', () => idleWorkers.delete(worker));
}

export function runInWorker(request: CommandRequest): Promise<Ended> {
  const [worker = startWorker(request)] = idleWorkers;
  idleWorkers.delete(worker);
  return new Promise((resolve, reject) => {
    const fail = (): void =>
      reject(new Error(`the worker exited during quorate ${request.args.join(' ')}`));
    worker.once('exit', fail).once('message', (ended: Ended) => {
      // An idle worker must not keep the tests' process alive.
      worker.off('exit', fail).unref();
      worker.channel?.unref();
      idleWorkers.add(worker);
      resolve(ended);
    });
    worker.ref();
    worker.send(request);
  });
}
