/**
 * Puts questions to the DNS resolver of Node.js (c-ares), which does not block and has TCP and EDNS.
 *
 * A pending question keeps its event loop alive, and has no `unref`. So all questions share one
 * unreferenced worker thread, which starts with the first of them, and never delays the exit.
 */
import { Worker } from 'node:worker_threads';

export interface Question {
  /** The name is complete: no search domain is added. */
  readonly name: string;
  readonly type: 'A' | 'AAAA';
  readonly host: string;
  readonly port: number;
}

export interface Reply {
  readonly addresses: readonly string[];
  /** This is an error code of `node:dns`, such as ENOTFOUND or ESERVFAIL. */
  readonly code?: string;
}

/**
 * The program is text, so that it survives an application's bundler. A message without a question
 * cancels one. `setServers` drops the zone of a link-local address, so c-ares is left to find such a
 * server in resolv.conf.
 *
 * When c-ares repeats a question, it closes the old socket, and so loses a late answer. Its timeout is
 * therefore long, and the program asks again every second. Node.js 20 caps that timeout at 5 s, but
 * the copies keep the first socket open for 9 s.
 */
const program = `
const { Resolver } = require('node:dns/promises');
const { parentPort } = require('node:worker_threads');
const resolvers = new Map();
parentPort.on('message', async ({ id, question }) => {
  if (question === undefined) return resolvers.get(id)?.cancel();
  const { name, type, host, port } = question;
  let timer;
  try {
    const resolver = new Resolver({ timeout: 30000, maxTimeout: 30000, tries: 4 });
    resolvers.set(id, resolver);
    if (!host.includes('%')) resolver.setServers([(host.includes(':') ? '[' + host + ']' : host) + ':' + port]);
    const addresses = await new Promise((resolve, reject) => {
      const ask = () => resolver.resolve(name, type).then(resolve, reject);
      ask();
      timer = setInterval(ask, 1000);
    });
    parentPort.postMessage({ id, addresses });
  } catch (error) {
    parentPort.postMessage({ id, addresses: [], code: error.code ?? error.message });
  } finally {
    clearInterval(timer);
    resolvers.get(id)?.cancel();
    resolvers.delete(id);
  }
});`;

const waiting = new Map<number, (reply: Reply) => void>();
let worker: Worker | undefined;
let lastId = 0;

/** Calls `onReply` at most once. Returns a function that cancels the question. */
export function askNameServer(question: Question, onReply: (reply: Reply) => void): () => void {
  const id = ++lastId;
  worker ??= startWorker();
  worker.postMessage({ id, question }, []);
  waiting.set(id, onReply);
  return () => {
    if (waiting.delete(id)) worker?.postMessage({ id }, []);
  };
}

function startWorker(): Worker {
  // The thread inherits neither the modules that the application preloads, nor its output streams.
  const options = { eval: true, execArgv: [], env: {}, stdout: true, stderr: true };
  const started = new Worker(program, options);
  started.on('message', ({ id, ...reply }: Reply & { id: number }) => deliver(id, reply));
  started.on('error', (error: NodeJS.ErrnoException) => {
    worker = undefined;
    const lost = [...waiting.keys()];
    for (const id of lost) deliver(id, { addresses: [], code: error.code ?? error.message });
  });
  started.unref();
  return started;
}

function deliver(id: number, reply: Reply): void {
  const onReply = waiting.get(id);
  waiting.delete(id);
  onReply?.(reply);
}
