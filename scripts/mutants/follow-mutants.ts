/** Mutants of the import that follows keyspace notifications. Their checks need redis-server. */
import { tests, type Mutant } from './mutant.js';

const directory = 'src/cli/redis/follow/notifications';
const testFile = 'cli/redis-notifications';

export const followMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'follow-ignores-closed-subscription',
    breaks: 'A following import succeeds although its subscription has ended (D616)',
    file: `${directory}/subscriber.ts`,
    find: 'if (this.closeReason !== undefined) throw this.closeReason;',
    replace: '',
    checks: [tests(testFile, 'D616')],
  },
  {
    name: 'follow-ignores-flush',
    breaks: 'A following import continues after a flush, which sends no notification (D617)',
    file: `${directory}/server-state.ts`,
    find: 'if (flush !== undefined) return describeFlush(flush);',
    replace: '',
    checks: [tests(testFile, 'D617')],
  },
  {
    name: 'follow-trusts-any-setting',
    breaks: 'A following import continues after the source has stopped announcing writes (D618)',
    file: `${directory}/source-monitor.ts`,
    find: "missing === '' && !missesEvictions",
    replace: 'true',
    checks: [tests(testFile, 'D618')],
  },
  {
    name: 'follow-forgets-consumer-groups',
    breaks: 'A following import misses XREADGROUP, XACK and XCLAIM (D619)',
    file: `${directory}/notified-server.ts`,
    find: 'state.mayHaveChangedGroups(this.stateOfGroups ?? monitor.firstState)',
    replace: 'false',
    checks: [tests(testFile, 'D619')],
  },
];
