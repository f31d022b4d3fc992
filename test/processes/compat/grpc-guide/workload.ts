/** Drives the guide's four programs in all three languages, and checks their output. */
import { expect } from 'chai';
import type { QuorateClient } from '../../../../src/client/index.js';
import { bytes, text } from '../../support/fixture.js';
import { interrupt, type ExamplePrograms, type Program } from '../example-programs.js';
import { languages, type Example, type Language } from './build.js';

export interface Stage {
  readonly client: QuorateClient;
  readonly programs: ExamplePrograms;
  readonly start: (language: Language, example: Example, ...args: string[]) => Program;
}

/** The JVM exits with 130 after Ctrl-C, even if its shutdown hooks succeed. */
const cleanExitCodes = [0, 130];
/** One wait covers at most this many increments, so that its deadline does not depend on the total. */
const incrementsPerWaitMax = 200;

/** One counter program per language, each with its own key. */
export class Counters {
  /** The number of increments that each program has been asked for. */
  private requested = 0;
  private readonly stage: Stage;
  private readonly prefix: string;
  private readonly counters: readonly Program[];

  constructor(stage: Stage, prefix: string) {
    this.stage = stage;
    this.prefix = prefix;
    this.counters = languages.map((language) =>
      stage.start(language, 'counter', prefix + language),
    );
  }

  request(count: number): void {
    this.requested += count;
    for (const { child } of this.counters) child.stdin.write('\n'.repeat(count));
  }

  /** Waits until each counter has grown by 3, which takes a round-robin client past every node. */
  async expectProgress(): Promise<void> {
    const before = this.counters.map(({ lines }) => lines.length);
    this.request(3);
    await this.stage.programs.waitFor('progress of the counters', () =>
      this.counters.every(({ lines }, n) => lines.length >= (before[n] ?? 0) + 3),
    );
  }

  /** Requests the increments that are missing from `total`, and checks them all. */
  async countTo(total: number): Promise<void> {
    do {
      this.request(Math.min(total - this.requested, incrementsPerWaitMax));
      await this.expectExact();
    } while (this.requested < total);
  }

  /** Checks that every increment was answered with the next number, and was applied once. */
  async expectExact(): Promise<void> {
    const { programs, client } = this.stage;
    await programs.waitFor('end of the increments', () =>
      this.counters.every(({ lines }) => lines.length === this.requested),
    );
    const expected = Array.from({ length: this.requested }, (_, n) => String(n + 1));
    for (const { lines } of this.counters) expect(lines).to.deep.equal(expected);
    for (const language of languages) {
      const { kv } = await client.get({ key: bytes(this.prefix + language) });
      expect(text(kv?.value), language).to.equal(String(this.requested));
    }
  }
}

/** The programs that watch: a configuration reader and a registered service per language. */
export class Watchers {
  private readonly stage: Stage;
  private readonly readers: readonly Program[];
  private readonly services: readonly Program[];
  private version = 0;

  constructor(stage: Stage) {
    this.stage = stage;
    this.readers = languages.map((language) => stage.start(language, 'config-reload'));
    this.services = languages.map((language) =>
      stage.start(language, 'service-discovery', language, language),
    );
  }

  /** Changes two settings and another service's address, and waits until all programs show that. */
  async expectProgress(): Promise<void> {
    const { client, programs } = this.stage;
    const version = `v${++this.version}`;
    const value = bytes(version);
    await client.txn({
      then: ['a', 'b'].map((name) => ({ put: { key: bytes(`{config}/${name}`), value } })),
    });
    await client.put({ key: bytes('{services}/web/other'), value });
    await programs.waitForLastLine(`config: a=${version} b=${version}`, this.readers);
    await programs.waitForLastLine(`web: go java python ${version}`, this.services);
  }

  /** Checks that each reader has printed every version once, and never half of one. */
  expectEveryVersion(): void {
    const expected = Array.from(
      { length: this.version },
      (_, n) => `config: a=v${n + 1} b=v${n + 1}`,
    );
    for (const { lines } of this.readers)
      expect(lines.filter((line) => line.trim() !== 'config:')).to.deep.equal(expected);
  }

  /** Checks that all services see another one leave, and that each deregisters when it stops. */
  async stopServices(): Promise<void> {
    const { client, programs } = this.stage;
    await client.delete({ key: bytes('{services}/web/other') });
    await programs.waitForLastLine('web: go java python', this.services);
    for (const service of this.services)
      expect(await interrupt(service), service.errors).to.be.oneOf(cleanExitCodes);
    for (const language of languages)
      expect((await client.get({ key: bytes(`{services}/web/${language}`) })).found).to.equal(
        false,
      );
  }
}

/** One candidate per language. Leadership may change only when the test stops the leader. */
export class Election {
  readonly formerLeaders = new Set<Language>();
  private readonly stage: Stage;
  private readonly candidates = new Map<Language, Program>();
  private lastFence = 0;

  constructor(stage: Stage) {
    this.stage = stage;
    for (const language of languages) this.startCandidate(language);
  }

  startCandidate(language: Language): void {
    this.candidates.set(language, this.stage.start(language, 'leader-election', language));
  }

  /** Waits until the leader has run its job once more, and checks that nobody else claims to lead. */
  async expectProgress(): Promise<readonly [Language, Program]> {
    const countJobs = (): number =>
      [...this.candidates.values()].flatMap(({ lines }) => lines.slice(1)).length;
    const before = countJobs();
    await this.stage.programs.waitFor('job of a leader', () => countJobs() > before);
    const [leader, ...others] = [...this.candidates].filter(([, { lines }]) => lines.length > 0);
    expect(
      others.map(([language]) => language),
      'further leaders',
    ).to.deep.equal([]);
    return leader ?? expect.fail('a job ran without a leader');
  }

  /** Checks the leader's fence, stops it, and returns its language. */
  async stopLeader(): Promise<Language> {
    const { client } = this.stage;
    const [language, leader] = await this.expectProgress();
    const fence = Number(/ leads with fence (\d+)$/.exec(leader.lines[0] ?? '')?.[1]);
    expect(fence).to.be.above(this.lastFence);
    expect((await client.leader('scheduler'))?.fence).to.equal(fence);
    expect(await interrupt(leader), leader.errors).to.be.oneOf(cleanExitCodes);
    expect((await client.leader('scheduler'))?.fence).not.to.equal(fence);
    this.lastFence = fence;
    this.candidates.delete(language);
    this.formerLeaders.add(language);
    return language;
  }
}
