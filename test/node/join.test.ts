import { expect } from 'chai';
import type { JoinRequest } from '../../proto/messages.js';
import { buildTopologyReply } from '../../src/api/services/admin-service.js';
import { loadConfig } from '../../src/config/config.js';
import { resolveMembership, type JoinOptions } from '../../src/node/join.js';
import type { NodeIdentity } from '../../src/node/platform.js';
import { emptySeedRecord } from '../../src/node/seeds/report.js';
import { MiB } from '../../src/runtime/bytes.js';
import { clusterOf } from '../meta/clusters.js';
import { ManualClock } from '../support/manual-clock.js';

describe('D926: a new node', () => {
  for (const role of ['voter', 'reader'])
    it(`joins as a ${role} only once the cluster is at the serving level`, async () => {
      const clock = new ManualClock();
      const [requests, warnings, assignedIds]: [JoinRequest[], unknown[], number[]] = [[], [], []];
      let topology = buildTopologyReply(clusterOf(3, { level: 7 }));
      const flags = { clusterId: 'test', dataDirectory: 'data', join: 'a:1', role };
      const config = loadConfig({ flags, environment: {}, file: undefined });
      const link = {
        getTopology: () => Promise.resolve(topology),
        join: (_address: string, request: JoinRequest) => {
          requests.push(request);
          return Promise.resolve({ nodeId: 4, topology });
        },
      };
      const identity = {
        nodeId: 0,
        directoryId: Buffer.alloc(16),
        assignNodeId: (id: number) => assignedIds.push(id),
      } as unknown as NodeIdentity;
      const joining = resolveMembership(
        {
          config,
          clock,
          link: link as unknown as JoinOptions['link'],
          port: {} as JoinOptions['port'],
          measureDisk: () => Promise.resolve({ freeBytes: config.diskReserveMib * MiB + 5 }),
          log: (_severity, { error }) => warnings.push(error),
        },
        { identity, topology: undefined, seedRecord: emptySeedRecord },
      );
      await clock.settle();
      expect(requests).to.deep.equal([]);
      expect(warnings[0]).to.contain(
        'a new node needs cluster level 8, and this cluster has level 7',
      );

      topology = buildTopologyReply(clusterOf(3, { level: 8 }));
      clock.jump(1000);
      await joining;
      expect(assignedIds).to.deep.equal([4]);
      expect(requests.map((request) => [request.role, request.usableDiskBytes])).to.deep.equal([
        role === 'reader' ? ['reader', 5] : [undefined, undefined],
      ]);
    });
});
