import { expect } from 'chai';
import { Unhealthy } from '../../src/cli/output.js';
import {
  PassStats,
  reportImport,
  type ImportResult,
  type ReportOptions,
} from '../../src/cli/redis/report.js';

/** Reports an import whose keys are all equal, and returns what it has printed as warnings. */
function report(result: Partial<ImportResult>, options: Partial<ReportOptions> = {}): string {
  const { log, error } = console;
  const warnings: string[] = [];
  console.log = () => undefined;
  console.error = (line: string) => warnings.push(line);
  try {
    const skipped = { databases: [], functions: 0, isStaleReplica: false };
    reportImport(
      'source',
      {
        lastPass: new PassStats(),
        skipped,
        sparedDatabases: [],
        hasAbandonedCommands: false,
        ...result,
      },
      { copies: true, replaces: true, deletes: true, isJson: false, ...options },
    );
    return warnings.join();
  } finally {
    Object.assign(console, { log, error });
  }
}

describe('the verdict of an import whose compared keys are equal', () => {
  it('D936: is a failure if --delete has spared a database, unless --partial accepts that', () => {
    expect(report({})).to.equal('');
    expect(() => report({ sparedDatabases: [4] })).to.throw(Unhealthy, 'database 4 is empty');
    expect(report({ sparedDatabases: [4] }, { isPartial: true })).to.include('database 4 is empty');
  });

  it('D937: is a failure if a node may still execute a write', () => {
    const result = { hasAbandonedCommands: true };
    expect(() => report(result, { isPartial: true })).to.throw(Unhealthy, 'frozen');
    expect(report(result, { copies: false, deletes: false })).to.equal('');
  });
});
