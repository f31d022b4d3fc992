import { once } from 'node:events';
import { expect } from 'chai';
import { Redis } from 'ioredis';
import { startCluster, type TestCluster } from '../../../src/testing/index.js';
import { parsePort } from '../../../src/testing/ports.js';
import { QuorateCommand } from '../support/quorate-command.js';

describe('pub/sub on nodes that are removed', function () {
  this.timeout(240_000);
  let cluster: TestCluster;
  let quorate: QuorateCommand;
  const clients: Redis[] = [];

  before(async () => {
    cluster = await startCluster({ nodes: 5, shards: 2 });
    quorate = new QuorateCommand(cluster.endpoints.slice(0, 3));
  });
  afterEach(() => clients.splice(0).forEach((client) => client.disconnect()));
  after(() => cluster.close());

  /** Uses the cluster port, because the plain port of such a node closes its connections every few seconds. */
  async function connect(node: number): Promise<Redis> {
    const port = parsePort(cluster.nodes[node - 1]?.redisAddress ?? '');
    const client = new Redis(port, '127.0.0.1', { retryStrategy: () => null });
    clients.push(client);
    await once(client, 'ready');
    return client.on('error', () => undefined);
  }

  async function run(line: string): Promise<void> {
    const { code, err } = await quorate.run(line.split(' '));
    expect(code, err).to.equal(0);
  }

  it('D1130: a decommissioned node relays every message until it is stopped', async () => {
    const [publisher, subscriber] = [await connect(5), await connect(1)];
    const heard: string[] = [];
    await subscriber.on('message', (_, text) => heard.push(text)).subscribe('news');
    const sent: string[] = [];
    const publish = async (): Promise<void> => {
      sent.push(String(sent.length));
      await publisher.publish('news', sent.at(-1) ?? '');
    };
    const state = { isRemoved: false };
    const removal = run('node decommission 5').finally(() => (state.isRemoved = true));
    while (!state.isRemoved) await publish().then(() => new Promise((go) => setTimeout(go, 20)));
    await removal;
    const readyz = `http://${cluster.nodes[4]?.httpAddress}/readyz`;
    while (!(await (await fetch(readyz)).text()).includes('was removed')) await publish();
    await publish();
    while (heard.length < sent.length) await once(subscriber, 'message');
    expect(heard).to.deep.equal(sent);
    await cluster.stop(5);
  });

  it('D1130, D1133: a node that is removed while it is cut off refuses messages, and disconnects its subscribers', async () => {
    const [publisher, stranded] = [await connect(4), await connect(4)];
    await stranded.subscribe('news');
    const disconnected = once(stranded, 'end');
    await cluster.partition([4]);
    await run('node remove 4 --force');
    await disconnected;
    const outcomes = await Promise.all([
      publisher.publish('news', 'lost').catch(String),
      publisher.multi().publish('news', 'lost').exec().catch(String),
    ]);
    expect(outcomes[0]).to.match(/CLUSTERDOWN.*a majority of neither/);
    expect(String(outcomes[1])).to.contain('CLUSTERDOWN');
    expect(await (await connect(1)).publish('news', 'kept')).to.equal(0);
  });
});
