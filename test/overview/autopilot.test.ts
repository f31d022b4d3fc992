import { expect } from 'chai';
import { describePlan, summarizeAutopilot } from '../../src/overview/autopilot.js';
import { listProblems } from '../../src/overview/problems.js';
import { createOverview, type Layout } from './fake-layout.js';

const idle = { nextAction: '', reason: '', waitingFor: '', problems: [] };

async function describeWith(layout: Partial<Layout>): Promise<string | null> {
  const summary = summarizeAutopilot(await createOverview({ zones: '---', ...layout }));
  return (
    summary &&
    describePlan(summary)
      .map((line) => line.join(': '))
      .join('; ')
  );
}

describe("the autopilot's status", () => {
  it('has the next action with its reason, or what it waits for', async () => {
    for (const [plan, text] of [
      [{}, 'next action: none'],
      [{ nextAction: 'split', reason: 'large' }, 'next action: split; reason: large'],
      [{ waitingFor: 'node 3' }, 'waits for: node 3'],
    ] as const)
      expect(await describeWith({ replies: { 1: { autopilot: { ...idle, ...plan } } } })).to.equal(
        text,
      );
  });

  it('is unknown unless the leader reports it, and absent in an earlier release', async () => {
    expect(await describeWith({ replies: { 2: { autopilot: idle } } })).to.contain('unknown');
    expect(await describeWith({ topology: { settings: [] } })).to.equal(null);
  });

  it('lists the running actions and the last five others, but no manual operation', async () => {
    const operations = [1, 2, 3, 4, 5, 6, 7, 8].map((operationId) => ({
      operationId,
      kind: 'splitShard',
      what: 'split',
      progress: '',
      sinceMs: 1,
      node: 0,
      state: operationId === 1 ? 'running' : 'done',
      reason: operationId === 7 ? '' : 'large',
    }));
    const summary = summarizeAutopilot(
      await createOverview({ zones: '---', topology: { operations } }),
    );
    expect(summary?.recent.map(({ operationId }) => operationId)).to.deep.equal([8, 6, 5, 4, 3, 1]);
  });

  it('omits a blocked repair if its shard has no quorum', async () => {
    const problem = { kind: 'repair_blocked', subject: 0, text: 'bad', remedy: '', groups: [1] };
    const overview = await createOverview({
      zones: '---',
      replies: { 1: { autopilot: { ...idle, problems: [problem] } } },
    });
    const listKinds = (): string[] => listProblems(overview).map(({ kind }) => kind);
    expect(listKinds()).to.include('repair_blocked');
    Object.assign(overview.groups[1]?.leader?.status ?? {}, { voters: [1, 8, 9] });
    expect(listKinds()).to.not.include('repair_blocked');
  });

  it("turns the leader's problems into warnings, also those of an unknown kind", async () => {
    const problems = ['slot_too_large', 'node_flapping', 'new'].map((kind) => ({
      kind,
      subject: 1,
      text: 'bad',
      remedy: 'Fix it.',
    }));
    const overview = await createOverview({
      zones: '---',
      replies: { 1: { autopilot: { ...idle, problems } } },
    });
    const common = { severity: 'warning', text: 'bad', remedy: 'Fix it.' };
    expect(listProblems(overview)).to.deep.equal([
      { ...common, kind: 'slot_too_large', subject: { kind: 'group', id: 1 } },
      { ...common, kind: 'node_flapping', subject: { kind: 'node', id: 1 } },
      { ...common, kind: 'autopilot_warning', subject: { kind: 'cluster' } },
    ]);
  });
});
