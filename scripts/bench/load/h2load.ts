/**
 * Generates unary gRPC load with h2load (Debian package nghttp2-client), a low-overhead C program
 * for the single-key cases. It repeats one request body and sees only HTTP status
 * codes, so the caller must verify the effects.
 */
import { execFile } from 'node:child_process';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { frameMessage } from './unary-load.js';

const execFileAsync = promisify(execFile);
const h2loadTimeoutMs = 300_000;

export interface RpcLoad {
  /** Target addresses as host:port. The h2load processes are assigned to them round-robin. */
  readonly addresses: readonly string[];
  /** The gRPC path, as /package.Service/Method. */
  readonly path: string;
  /** Encoded protobuf requests. Each is sent repeatedly by its own h2load process. */
  readonly bodies: readonly Uint8Array[];
  /** Total number of RPCs, which must be a multiple of the number of bodies. */
  readonly calls: number;
  readonly connections: number;
  /** Requests in flight on each connection. */
  readonly streams: number;
}

export interface RpcStats {
  /** Duration of the slowest process, as measured by h2load from its first connection. */
  readonly seconds: number;
  readonly p50Us: number;
  readonly p99Us: number;
  /** Total size of the reply bodies, including gRPC framing. */
  readonly replyBytes: number;
}

interface H2loadResult {
  readonly seconds: number;
  readonly replyBytes: number;
  readonly latenciesUs: readonly number[];
}

async function runH2loadProcess(
  load: RpcLoad,
  at: number,
  directory: string,
): Promise<H2loadResult> {
  const { addresses, path, bodies, streams } = load;
  const address = addresses[at % addresses.length] ?? '';
  const calls = load.calls / bodies.length;
  const connections = Math.max(1, Math.round(load.connections / bodies.length));
  const body = join(directory, `body-${at}`);
  const log = join(directory, `calls-${at}`);
  writeFileSync(body, frameMessage(bodies[at] ?? new Uint8Array()));
  const { stdout } = await execFileAsync(
    'h2load',
    [
      '-n',
      String(calls),
      '-c',
      String(connections),
      '-m',
      String(streams),
      '-H',
      'content-type: application/grpc',
      '-H',
      'te: trailers',
      '-d',
      body,
      `--log-file=${log}`,
      `http://${address}${path}`,
    ],
    { timeout: h2loadTimeoutMs, maxBuffer: 1 << 24 },
  );
  const succeeded = Number(/(\d+) succeeded/.exec(stdout)?.[1]);
  if (succeeded !== calls)
    throw new Error(`${calls - succeeded} of ${calls} calls failed:\n${stdout}`);
  const [, count, unit] = /finished in ([\d.]+)(us|ms|s)/.exec(stdout) ?? [];
  const seconds = Number(count) / ({ us: 1e6, ms: 1e3, s: 1 }[unit ?? ''] ?? Number.NaN);
  const replyBytes = Number(/\((\d+)\) data/.exec(stdout)?.[1]);
  const latenciesUs = readFileSync(log, 'utf8')
    .split('\n')
    .filter((line) => line !== '')
    .map((line) => Number(line.split('\t')[2]));
  return { seconds, replyBytes, latenciesUs };
}

/** Runs the load. Rejects if any RPC gets an HTTP status other than 200. */
export async function runRpcLoad(load: RpcLoad): Promise<RpcStats> {
  const directory = mkdtempSync(join(tmpdir(), 'quorate-h2load-'));
  const parts = await Promise.all(
    load.bodies.map((_, at) => runH2loadProcess(load, at, directory)),
  ).finally(() => {
    rmSync(directory, { recursive: true, force: true });
  });
  const sorted = parts.flatMap(({ latenciesUs }) => latenciesUs).sort((a, b) => a - b);
  const percentile = (share: number): number =>
    sorted[Math.min(sorted.length - 1, Math.floor(share * sorted.length))] ?? Number.NaN;
  return {
    seconds: Math.max(...parts.map(({ seconds }) => seconds)),
    p50Us: percentile(0.5),
    p99Us: percentile(0.99),
    replyBytes: parts.reduce((sum, part) => sum + part.replyBytes, 0),
  };
}
