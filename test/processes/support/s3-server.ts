/** Runs a real S3 server, which listens on loopback only. */
import { expect } from 'chai';
import { spawn, type ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { mkdirSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { signRequest } from '../../../src/backup/stores/s3-signature.js';
import { freePorts, host } from '../../../src/testing/ports.js';
import { isolatedAwsEnvironment, resetAwsEnvironment } from '../../support/aws-environment.js';
import type { Fixture } from './fixture.js';

export type S3Program = 'weed' | 'rclone';

const credentials = { accessKeyId: 'tester', secretAccessKey: 'secret', region: 'us-east-1' };
const keyVariables = {
  AWS_ACCESS_KEY_ID: credentials.accessKeyId,
  AWS_SECRET_ACCESS_KEY: credentials.secretAccessKey,
};

/** Returns the arguments that make a program serve its working directory. `weed` is SeaweedFS. */
async function buildServerArguments(program: S3Program, port: number): Promise<readonly string[]> {
  if (program === 'rclone')
    return [
      'serve',
      's3',
      '.',
      `--addr=${host}:${port}`,
      `--auth-key=${Object.values(keyVariables).join()}`,
    ];
  const portFlags = ['master', 'volume', 'filer']
    .flatMap((part) => [`${part}.port`, `${part}.port.grpc`])
    .concat('s3.port.grpc');
  const ports = await freePorts(portFlags.length);
  return [
    '-logtostderr',
    'server',
    '-dir=.',
    `-ip=${host}`,
    `-ip.bind=${host}`,
    '-master.telemetry=false',
    '-master.peers=none',
    '-volume.max=32',
    '-volume.minFreeSpace=0',
    '-filer.localSocket=filer.sock',
    '-s3',
    '-s3.localSocket=s3.sock',
    '-s3.port.iceberg=0',
    `-s3.port=${port}`,
    ...portFlags.map((flag, index) => `-${flag}=${ports[index]}`),
  ];
}

/** SeaweedFS creates a Unix socket in /tmp for each of its gRPC ports, and leaves it behind. */
function removeSockets({ spawnargs }: ChildProcess): void {
  for (const [, part, port] of spawnargs.join(' ').matchAll(/-(\w+)\.port\.grpc=(\d+)/g))
    rmSync(`/tmp/seaweedfs-${part}-grpc-${port}.sock`, { force: true });
}

export class S3Server {
  private child: ChildProcess | undefined;

  /** Starts a server with an empty bucket named `bucket`, and points the environment at it. */
  async start(program: S3Program, { cluster, directory }: Fixture): Promise<void> {
    const [port = 0] = await freePorts(1);
    const cwd = join(directory, program);
    mkdirSync(cwd);
    const env = {
      ...isolatedAwsEnvironment,
      ...keyVariables,
      PATH: process.env['PATH'],
      HOME: cwd,
    };
    const child = spawn(program, await buildServerArguments(program, port), {
      cwd,
      env,
      stdio: ['ignore', 'ignore', 'pipe'],
    });
    this.child = child;
    let log = '';
    child.stderr.on('data', (piece: Buffer) => (log += piece.toString()));
    const url = new URL(`http://${host}:${port}/bucket`);
    const request = { method: 'PUT', url, headers: {}, body: undefined };
    await cluster.waitFor(`${program} creates a bucket`, 120_000, async () => {
      expect(child.exitCode, log).to.equal(null);
      const headers = await signRequest(request, credentials, Date.now());
      return fetch(url, { method: 'PUT', headers }).then(
        ({ ok }) => ok,
        () => false,
      );
    });
    resetAwsEnvironment({ ...keyVariables, AWS_ENDPOINT_URL_S3: url.origin });
  }

  /** Kills the server if it runs, and resets the environment. */
  async stop(): Promise<void> {
    const { child } = this;
    resetAwsEnvironment();
    if (child?.kill('SIGKILL') === true) await once(child, 'exit');
    if (child !== undefined) removeSockets(child);
  }
}
