/** Shows what the ports of real nodes give to a caller on another machine, while access control is off. */
import { expect } from 'chai';
import { once } from 'node:events';
import { copyFileSync, mkdirSync } from 'node:fs';
import type { IncomingMessage } from 'node:http';
import { get } from 'node:https';
import { extname, join } from 'node:path';
import { text } from 'node:stream/consumers';
import { connect as connectTls, type ConnectionOptions, type TLSSocket } from 'node:tls';
import { connect } from '../../../src/client/index.js';
import { messageOf } from '../../../src/runtime/errors.js';
import { freePorts } from '../../../src/testing/ports.js';
import { Certificates, pemOf } from '../../auth/certificates.js';
import { loadPreviousRelease, previousVersion } from '../../release/released-versions.js';
import { at } from '../support/host-service.js';
import { argv, quorate, QuorateCommand } from '../support/quorate-command.js';
import { SeedNodes } from '../support/seed-nodes.js';

const preload = new URL(`../support/remote-callers${extname(import.meta.url)}`, import.meta.url);
const program = ['--import', preload.href, quorate, 'server'];

describe('callers on other machines', function () {
  this.timeout(120_000);
  let certificates: Certificates;
  let nodes: SeedNodes;
  /** This directory has only `ca.crt`. */
  let anonymous: string;
  let ann: string;
  /** The cluster port, the plain port and the Sentinel port of the first node. */
  let redisPorts: readonly number[];
  let token = '';
  const sockets: TLSSocket[] = [];

  const cli = (tls: string, variables = {}): QuorateCommand =>
    new QuorateCommand([nodes.address(0)], { QUORATE_TLS: tls, ...variables });
  const trustCa = (): ConnectionOptions => ({ ca: pemOf(ann).ca, servername: 'node.quorate' });

  function startFirst(...flags: string[]): void {
    const [cluster, plain, sentinel] = redisPorts.map(at);
    const redis = argv`--redis-address ${cluster} --redis-plain-address ${plain} --redis-sentinel-address ${sentinel}`;
    nodes.start(
      0,
      argv`${nodes.seeds(2)} --tls ${certificates.anyNode} ${redis} ${flags}`,
      program,
    );
  }

  function openRedis(port = redisPorts[1], options: ConnectionOptions = {}): TLSSocket {
    const socket = connectTls({ host: '127.0.0.1', port, ...trustCa(), ...options });
    sockets.push(socket.on('error', () => undefined));
    return socket;
  }

  async function send(socket: TLSSocket, line: string): Promise<string> {
    socket.write(`${line}\r\n`);
    return String(await once(socket, 'data'));
  }

  async function fetchPage(path: string): Promise<string> {
    const headers = { 'x-quorate-dashboard': '1' };
    const request = get(`https://${nodes.address(0, 2)}${path}`, {
      ...trustCa(),
      headers,
      agent: false,
    });
    const [response] = (await once(request, 'response')) as [IncomingMessage];
    return `${response.statusCode} ${await text(response)}`;
  }

  before(async () => {
    certificates = await Certificates.make();
    ann = await certificates.user('ann');
    anonymous = join(certificates.directory, 'anonymous');
    mkdirSync(anonymous);
    copyFileSync(join(ann, 'ca.crt'), join(anonymous, 'ca.crt'));
    nodes = new SeedNodes();
    await nodes.choosePorts(2);
    redisPorts = await freePorts(3);
  });

  after(async () => {
    for (const socket of sockets) socket.destroy();
    await nodes.close();
    certificates.remove();
  });

  it('D901: need a certificate to create the cluster', async () => {
    startFirst('--dashboard', 'full');
    const flags = argv`${nodes.seeds(2)} --tls ${certificates.anyNode} --redis-address off --http2 node`;
    nodes.start(1, flags, program);
    for (const node of [0, 1]) await nodes.logs(node, /"serving"/);
    const init = 'cluster init --shards 2 --replicas 1';
    await cli(anonymous).expect(init, 1, /certificate of its CA.*QUORATE_INSECURE=true/);
    await cli(anonymous).expect(`${init} -e ${nodes.address(1)}`, 1, /QUORATE_INSECURE=true/);
    const { out } = await cli(ann).expect(init, 0, /'ann' may do everything/);
    token = /qt-\S+/.exec(out)?.[0] ?? '';
  });

  it('D901: lose their open connections with a token when access control is turned off', async () => {
    await nodes.until(0, /^\+OK/, () => send(openRedis(), `AUTH ann ${token}`));
    const [subscriber, idle] = [openRedis(), openRedis()];
    for (const socket of [subscriber, idle]) await send(socket, `AUTH ${token}`);
    expect(await send(subscriber, 'SUBSCRIBE news')).to.include('news');
    const kv = connect({ endpoints: [nodes.address(0)], tls: anonymous, authToken: token });
    try {
      await kv.put('password', 'secret');
      const watch = kv.watch({ key: 'password', current: true })[Symbol.asyncIterator]();
      await watch.next();
      const readToEnd = async (): Promise<void> => {
        while ((await watch.next()).done !== true);
      };
      const ends = Promise.all([readToEnd().catch(messageOf), once(subscriber, 'close')]);
      await cli(ann).expect('auth disable', 0, /^/);
      expect((await ends)[0]).to.include('QUORATE_INSECURE');
      await nodes.until(0, /QUORATE_INSECURE/, async () => String(await kv.get('password')));
      for (const line of ['GET password', `AUTH ann ${token}`])
        expect(await send(idle, line)).to.match(/^-DENIED .*QUORATE_INSECURE/);
    } finally {
      kv.close();
    }
  });

  it('D901: get nothing but health checks without a certificate, on any port', async () => {
    for (const port of redisPorts)
      expect(await send(openRedis(port), 'HELLO 3')).to.match(/^-DENIED .*QUORATE_INSECURE/);
    expect(await fetchPage('/metrics')).to.match(/^401 .*QUORATE_INSECURE/);
    expect(await fetchPage('/ui/api/overview')).to.match(/^403 .*QUORATE_INSECURE/);
    expect(await fetchPage('/healthz')).to.match(/^200 /);
  });

  it('are served with a certificate, also where the node forwards their calls', async () => {
    const redis = openRedis(redisPorts[1], pemOf(ann));
    // These two keys are in different shards, and each node has one shard.
    expect(await send(redis, 'MSET a 1 b 2')).to.equal('+OK\r\n');
    await cli(ann).expect('cluster check', 0, /2 shards, 2 replicas, 3 keys/);
  });

  it('are served without credentials by a node with --insecure', async () => {
    await nodes.kill(0);
    startFirst('--insecure');
    await nodes.until(0, /^200 /, () => fetchPage('/readyz'));
    expect(await send(openRedis(), 'MGET a b')).to.equal('*2\r\n$1\r\n1\r\n$1\r\n2\r\n');
    expect(await fetchPage('/metrics')).to.match(/^200 /);
  });
});

describe('a server with a port for other machines', function () {
  this.timeout(120_000);
  /** The server ends before it would open this port. */
  const exposing = '--redis-plain-address 192.0.2.1:6379';
  const refusal = /insecure: is not set.*QUORATE_INSECURE=true/;

  it('D900: exits with code 2 if it has no TLS, also with --instances', async () => {
    const nodes = new SeedNodes();
    try {
      const server = argv`server --cluster-id c --seeds 127.0.0.1:1 --data-directory ${nodes.directory}`;
      for (const flags of [exposing, `${exposing} --instances 2`])
        await new QuorateCommand().expect([...server, ...flags.split(' ')], 2, refusal);
    } finally {
      await nodes.close();
    }
  });

  it(`D902: exits with code 2 in a cluster of ${previousVersion} that has TLS but no access control`, async function () {
    const released = await loadPreviousRelease(this);
    const certificates = await Certificates.make();
    const nodes = new SeedNodes();
    try {
      await nodes.choosePorts(1);
      const flags = argv`${nodes.seeds(1)} --tls ${certificates.anyNode} --redis-address off`;
      const cli = new QuorateCommand([nodes.address(0)], { QUORATE_TLS: certificates.anyNode });
      nodes.start(0, argv`${flags} --bootstrap --bootstrap-shards 1`, [released.server]);
      await cli.expect('put greeting hello --timeout 45s', 0, /^/);
      await cli.expect('auth disable', 0, /^/);
      await nodes.processes.stop(0, 'SIGTERM');
      const ports = argv`--client-address ${nodes.address(0)} --peer-address ${nodes.address(0, 1)} --http-address ${nodes.address(0, 2)}`;
      const server = argv`server --cluster-id prod --data-directory ${nodes.dataDirectory(0)} ${ports} ${flags}`;
      await new QuorateCommand().expect([...server, ...exposing.split(' ')], 2, refusal);
      // A supervisor would try the plain port first, so this run exposes a port that it does not try.
      const supervisor = argv`${server} --instances 1 --redis-plain-address 192.0.2.1:0`;
      await new QuorateCommand().expect(supervisor, 2, refusal);
      nodes.start(0, flags, [released.server]);
      await cli.expect('get greeting --timeout 45s', 0, /hello/);
    } finally {
      await nodes.close();
      certificates.remove();
    }
  });
});
