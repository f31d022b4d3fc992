import { expect } from 'chai';
import { ClusterFeatures } from '../../../src/config/level.js';
import type { CommandContext } from '../../../src/resp/definition/command.js';
import { CommandCounts } from '../../../src/observe/command-counts.js';
import { buildCommandStatsSection, info } from '../../../src/resp/commands/server/server-report.js';
import { createTestContext } from '../support/command-context.js';

describe('the Redis INFO command', () => {
  const counts = new CommandCounts();
  const facts = { Server: { quorate_node: 7 }, CPU: { used_cpu_user: 0.5 } };
  const context = {
    ...createTestContext({
      features: ClusterFeatures.at(8),
      info: () => ({ ...facts, Commandstats: buildCommandStatsSection(counts.stats()) }),
    }),
    // INFO uses no other part of the client.
    client: { socket: {}, details: { hasWritten: false } },
  } as CommandContext;
  const ask = async (...sections: string[]): Promise<string> => {
    const words = sections.map((each) => Buffer.from(each));
    const reply = await info(words, context);
    return reply.kind === 'bulk' ? Buffer.from(reply.value).toString() : reply.kind;
  };

  it('returns the requested sections, matching their names case-insensitively', async () => {
    expect(await ask('cpu')).to.equal('# CPU\r\nused_cpu_user:0.5\r\n');
    expect((await ask('CLUSTER', 'cpu', 'none')).split('\r\n\r\n').length).to.equal(2);
    expect(await ask('none')).to.equal('');
  });

  it('returns the default sections when none is named', async () => {
    expect(await ask()).to.equal(await ask('default'));
    expect(await ask()).to.include(
      'redis_version:7.4.0\r\nredis_mode:standalone\r\nquorate_node:7\r\n',
    );
  });

  it('reports per-command statistics on request, counted as in /metrics but since the last statistics reset', async () => {
    counts.add('get', '', 0.000_010);
    counts.add('get', 'WRONGTYPE', 0.000_005);
    counts.add('get', 'MOVED', 0);
    counts.addMalformed('get');
    const get =
      'cmdstat_get:calls=2,usec=15,usec_per_call=7.50,rejected_calls=2,failed_calls=1\r\n';
    expect(await ask('commandstats')).to.equal(`# Commandstats\r\n${get}`);
    expect(await ask('everything'))
      .to.equal(await ask('all'))
      .and.to.include(get);
    expect(await ask()).not.to.include('cmdstat');
    counts.reset();
    expect(await ask('commandstats')).to.equal('# Commandstats\r\n');
    counts.add('get', '', 0.000_002);
    expect(await ask('commandstats')).to.include('cmdstat_get:calls=1,usec=2,usec_per_call=2.00,');
    expect([...counts.replies()]).to.deep.equal([
      ['get', '', 2],
      ['get', 'WRONGTYPE', 1],
      ['get', 'MOVED', 1],
      ['get', 'ERR', 1],
    ]);
  });
});
