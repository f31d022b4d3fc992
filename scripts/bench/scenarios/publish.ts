/**
 * `--only publish` measures the latency and the rate of PUBLISH on three nodes with default options,
 * on one site and across regions. A node without subscribers delays no reply, so both cases are measured.
 */
import { mkdtempSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { connect } from 'node:net';
import { once } from 'node:events';
import { printTable } from '../../../src/cli/output.js';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { shapeLinks, type Distance } from '../../../src/testing/network/distances.js';
import { LoopbackNetwork } from '../../../src/testing/network/loopback.js';
import { encodeCommands, RespConnection } from '../load/resp-connection.js';
import { median } from '../median.js';

const regions: readonly Distance[] = [
  { between: [1, 2], roundTripMs: 10 },
  { between: [2, 3], roundTripMs: 40 },
  { between: [1, 3], roundTripMs: 150 },
];
const publish = ['PUBLISH', 'news', 'm'.repeat(100)];
const publisherCount = 50;
const pipelineLength = 20_000;

interface PublishOptions {
  readonly seconds: number;
  readonly turns: number;
}

export async function measurePublish(options: PublishOptions): Promise<void> {
  const rows = [
    ...(await measureLayout('one site', [], options)),
    ...(await measureLayout('regions', regions, options)),
  ];
  console.log('Clients publish 100 bytes at node 1, whose farthest region is 150 ms away.\n');
  const rates = [`${publisherCount} connections, /s`, 'one pipeline, /s'];
  printTable(['nodes', 'subscribers', 'latency, ms', ...rates], rows);
}

async function measureLayout(
  name: string,
  distances: readonly Distance[],
  options: PublishOptions,
): Promise<string[][]> {
  const network = distances.length > 0 ? new LoopbackNetwork() : undefined;
  await network?.shape(shapeLinks([1, 2, 3], distances));
  const cluster = await LocalCluster.start({
    nodes: 3,
    directory: mkdtempSync(join(tmpdir(), 'quorate-publish-')),
    isTemporary: true,
    basePort: 0,
    redis: true,
    ...(network && { network }),
  });
  try {
    const address = cluster.node(1).redisPlainAddress;
    const rows = [[name, 'none', ...(await measureLoads(address, options))]];
    for (const node of [1, 2, 3]) await subscribe(cluster.node(node).redisPlainAddress);
    return [...rows, [name, 'one on each node', ...(await measureLoads(address, options))]];
  } finally {
    await cluster.stop();
  }
}

/** Opens a subscriber that discards its messages. Its node closes it when the cluster stops. */
async function subscribe(address: string | undefined): Promise<void> {
  const { hostname, port } = new URL(`redis://${address}`);
  const socket = connect({ host: hostname, port: Number(port) });
  socket.write(encodeCommands([['SUBSCRIBE', 'news']]).bytes);
  await once(socket, 'data');
  socket.on('error', () => socket.destroy()).resume();
}

async function measureLoads(
  address: string | undefined,
  { seconds, turns }: PublishOptions,
): Promise<string[]> {
  const loads = [
    [1, 1],
    [publisherCount, 1],
    [1, pipelineLength],
  ] as const;
  const rates: number[] = [];
  for (const [connections, length] of loads) {
    const samples: number[] = [];
    for (let turn = 0; turn < turns; turn++)
      samples.push(await measureRate(address, connections, length, seconds));
    rates.push(median(samples));
  }
  const [single = 0, ...others] = rates;
  return [(1000 / single).toFixed(2), ...others.map((rate) => rate.toFixed(0))];
}

/** Returns the messages per second of connections that each send one pipeline after the other. */
async function measureRate(
  address: string | undefined,
  connections: number,
  length: number,
  seconds: number,
): Promise<number> {
  const request = encodeCommands(Array.from({ length }, () => publish));
  const startMs = performance.now();
  let count = 0;
  const run = async (): Promise<void> => {
    const redis = new RespConnection(address);
    try {
      for (; performance.now() - startMs < 1000 * seconds; count += length) {
        const { error } = await redis.send(request);
        if (error !== undefined) throw new Error(`PUBLISH: ${error}`);
      }
    } finally {
      redis.close();
    }
  };
  await Promise.all(Array.from({ length: connections }, run));
  return (1000 * count) / (performance.now() - startMs);
}
