/** Mutants of the dashboard's guards, and of the confirmation of its actions. */
import { tests, type Mutant } from './mutant.js';

const guards = { file: 'src/dashboard/guards.ts', checks: [tests('dashboard/guards')] };
const dashboard = { ...guards, file: 'src/dashboard/dashboard.ts' };
const actions = { file: 'src/dashboard/actions.ts', checks: [tests('dashboard/actions')] };

export const dashboardMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    ...dashboard,
    name: 'dashboard-any-host',
    breaks: 'The dashboard is served under any host name (D103)',
    find: 'checkHost(request.headers, this.options.hosts);',
    replace: '',
  },
  {
    ...guards,
    name: 'dashboard-without-custom-header',
    breaks: 'An API request needs no custom header (D104)',
    find: "headers['x-quorate-dashboard'] === undefined",
    replace: "headers['x-quorate-dashboard'] === ''",
  },
  {
    ...guards,
    name: 'dashboard-full-by-default',
    breaks: 'Without permissions, the HTTP port offers keys and actions by default (D105)',
    find: "configuredMode ?? 'view'",
    replace: "configuredMode ?? 'full'",
  },
  {
    file: 'src/shard/reads/big-keys.ts',
    checks: [tests('shard/reads/big-keys')],
    name: 'big-keys-resume-anywhere',
    breaks: 'A search for big keys resumes at a key that the caller may not read (D660)',
    find: 'this.skipToPrefix(keySuccessor(decodeSlotKey(last.key).userKey))',
    replace: 'keySuccessor(decodeSlotKey(last.key).userKey)',
  },
  {
    ...actions,
    name: 'dashboard-stale-preview',
    breaks: 'An action runs although the cluster has changed since its preview (D106)',
    find: 'prepared.digest !== digest',
    replace: "digest === ''",
  },
];
