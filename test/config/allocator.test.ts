import { once } from 'node:events';
import { mkdtempSync, readFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect } from 'chai';
import { projectRoot } from '../../scripts/project-root.js';
import { addAllocatorVariables, allocatorSettings } from '../../src/config/runtime.js';
import { LocalCluster } from '../../src/testing/local-cluster.js';
import { itWithAllCases } from '../support/cases.js';

const { compact, fast } = allocatorSettings;

describe('the allocator setting of a node', () => {
  it('is the fast one from 4,096 MiB', () => {
    expect(addAllocatorVariables({ A: 'a' }, 4095)).to.deep.equal({ A: 'a', ...compact });
    expect(addAllocatorVariables({ A: 'a' }, 4096)).to.deep.equal({ A: 'a', ...fast });
  });

  it("keeps the operator's variables", () => {
    expect(addAllocatorVariables(compact, 4096)).to.deep.equal(compact);
    const trim = { MALLOC_TRIM_THRESHOLD_: '1' };
    expect(addAllocatorVariables(trim, 4096)).to.deep.equal({ ...fast, ...trim });
  });

  itWithAllCases('follows the memory flag of a local node, or else its variable', async () => {
    const cluster = await LocalCluster.prepare({
      nodes: 2,
      directory: mkdtempSync(join(tmpdir(), 'quorate-allocator-')),
      isTemporary: true,
      basePort: 0,
      environment: { QUORATE_MEMORY_MIB: '4096' },
      execArguments: ['--eval', 'console.error(process.env.MALLOC_MMAP_THRESHOLD_)'],
    });
    try {
      for (const [id, flags, setting] of [
        [1, {}, fast],
        [2, { 'memory-mib': '1024' }, compact],
      ] as const) {
        await once(cluster.startNode(id, flags), 'close');
        expect(readFileSync(cluster.node(id).logFile, 'utf8')).to.contain(
          process.env['MALLOC_MMAP_THRESHOLD_'] ?? setting.MALLOC_MMAP_THRESHOLD_,
        );
      }
    } finally {
      await cluster.stop();
    }
  });

  it('has the same values in the deployment files and the manual', () => {
    const settingsByFile = {
      'deploy/Dockerfile': [compact, fast],
      'deploy/quorate.service': [compact],
      'deploy/quorate.env': [fast],
      'deploy/compose.yaml': [fast],
      'deploy/helm/values.yaml': [fast],
      'operate/tuning.md': [compact, fast],
    };
    for (const [file, settings] of Object.entries(settingsByFile)) {
      const text = readFileSync(join(projectRoot, 'docs', file), 'utf8');
      const found = [...text.matchAll(/(MALLOC_\w+)(?:=|: '|, value: ')(\d+)/g)];
      expect(
        found.map((match) => match.slice(1)),
        file,
      ).to.have.deep.members(settings.flatMap((setting) => Object.entries(setting)));
    }
  });
});
