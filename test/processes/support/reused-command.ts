/** Runs many `quorate` commands in few processes, because starting one costs more than most commands do. */
import { fork, type ChildProcess } from 'node:child_process';
import { join } from 'node:path';
import type { CommandRequest } from './command-worker.js';
import { QuorateCommand, type Ended } from './quorate-command.js';

/** These commands read standard input, handle signals or start processes, so each needs its own process. */
const ownProcessPattern =
  /^(server|dev|demo|lock|elect|bench|redis|backup (create|restore)|kv (load|dump|shell|watch))\b/;

const spawnedVerbs = new Set<string>();
const idleWorkers: ChildProcess[] = [];

/** The first use of each verb starts a real process, and later uses share a worker. */
export class ReusedQuorateCommand extends QuorateCommand {
  override run(...call: Parameters<QuorateCommand['run']>): Promise<Ended> {
    const [args, input, onOutput] = call;
    const [verb = ''] = args;
    const isPlain = !input && onOutput === undefined && !ownProcessPattern.test(args.join(' '));
    if (isPlain && spawnedVerbs.has(verb)) return runInWorker({ args, env: this.env });
    spawnedVerbs.add(verb);
    return super.run(...call);
  }
}

function runInWorker(request: CommandRequest): Promise<Ended> {
  const worker =
    idleWorkers.pop() ??
    fork(join(import.meta.dirname, 'command-worker.js'), {
      env: request.env,
      stdio: ['ignore', 'ignore', 'inherit', 'ipc'],
    });
  return new Promise((resolve, reject) => {
    const fail = (): void =>
      reject(new Error(`the worker exited during quorate ${request.args.join(' ')}`));
    worker.once('exit', fail).once('message', (ended: Ended) => {
      // An idle worker must not keep the tests' process alive.
      worker.off('exit', fail).unref();
      worker.channel?.unref();
      idleWorkers.push(worker);
      resolve(ended);
    });
    worker.ref();
    worker.send(request);
  });
}
