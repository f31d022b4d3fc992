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
    name: 'dashboard-any-origin',
    breaks: 'A page of another origin may confirm an action (D104)',
    find: '!listed.includes(name))',
    replace: 'listed.includes(host))',
  },
  {
    ...guards,
    name: 'dashboard-full-by-default',
    breaks: 'Without permissions, the HTTP port offers keys and actions by default (D105)',
    find: "configuredMode ?? 'view'",
    replace: "configuredMode ?? 'full'",
  },
  {
    ...guards,
    name: 'dashboard-basic-credentials',
    breaks: 'The API accepts the credentials that a browser attaches by itself (D105)',
    find: '/^Bearer /i',
    replace: '/^(Bearer|Basic) /i',
  },
  {
    ...dashboard,
    name: 'dashboard-any-user-operates',
    breaks: 'Every user may change the cluster from the dashboard (D105)',
    find: 'authorizeRpc(viewer.access, like.path)',
    replace: "authorizeRpc(viewer.access, '')",
  },
  {
    ...dashboard,
    name: 'dashboard-token-checked-once',
    breaks: 'A request is executed although its token was revoked while its body arrived (D105)',
    find: 'viewer: authorize(), body',
    replace: 'viewer, body',
  },
  {
    name: 'dashboard-changes-after-revocation',
    breaks: 'A waiting request reports changed keys although its token was revoked (D105)',
    file: 'src/dashboard/key-changes.ts',
    find: 'authorize();\n  if (reply.kind',
    replace: 'if (reply.kind',
    checks: [tests('dashboard/key-changes')],
  },
  {
    name: 'dashboard-reads-as-a-node',
    breaks: "The key browser ignores the user's permissions (D105)",
    file: 'src/dashboard/key-browser.ts',
    find: 'this.access = access;',
    replace: 'this.access = undefined;',
    checks: [tests('processes/node/dashboard-api', 'D105')],
  },
  {
    ...actions,
    name: 'dashboard-stale-preview',
    breaks: 'An action runs although the cluster has changed since its preview (D106)',
    find: 'prepared.digest !== digest',
    replace: "digest === ''",
  },
  {
    ...actions,
    name: 'dashboard-unconditional-change',
    breaks: 'A confirmed action is not conditional on the previewed map version (D106)',
    find: 'isSteering === true ? 0 : effect.version',
    replace: '0',
  },
  {
    ...actions,
    name: 'dashboard-unknown-is-failed',
    breaks: 'An action with an unknown outcome is reported as not applied (D106)',
    find: "error.outcome === 'unknown'",
    replace: "error.code === 'KV_UNKNOWN_OUTCOME'",
  },
];
