import { generateCases } from '../../resp/differential/cases.js';
import { findFailures } from '../../resp/differential/reproduction.js';
import { startServers } from '../../resp/differential/servers.js';
import { findServer } from '../../resp/support/real-redis.js';
import { testSeed } from '../../support/property-seed.js';

describe('three nodes on RocksDB that take turns, compared with the redis-server of conda-forge', () => {
  it('gives the same replies and contents for every command, on every path and at every threshold', async function () {
    this.timeout(1_200_000);
    const redisProgram = findServer('redis-8') ?? this.skip();
    const servers = await startServers({ redisProgram, nodes: 3 });
    try {
      let number = 0;
      for (const testCase of generateCases(testSeed)) {
        number++;
        const failures = await findFailures(servers.comparison, testCase);
        const repeat = `npm run differential -- --nodes 3 --seed ${testSeed} --case ${number}`;
        if (failures.length > 0) throw new Error([repeat, ...failures].join('\n'));
      }
    } finally {
      await servers.stop();
    }
  });
});
