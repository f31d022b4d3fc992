/** The generated reference pages. `npm run docs` writes them, and a test fails when one is stale. */
import { renderCliPage } from './cli-page.js';
import { renderClusterSettingsPage } from './cluster-settings-page.js';
import { renderErrorsPage } from './errors-page.js';
import { renderLimitsPage } from './limits-page.js';
import { renderMetricsPage } from './metrics-page.js';
import { renderRedisCommandsPage } from './redis-commands-page.js';
import { renderRpcsPage } from './rpcs-page.js';
import { renderServerOptionsPage } from './server-options-page.js';
import { renderUpgradePage, upgradePage } from './upgrade-page.js';
import { renderTypeScriptApiPage } from './typescript-api-page.js';

type RenderPage = () => string | Promise<string>;

/** Maps the path of each page, relative to the project root, to the function that renders it. */
export const referencePages: ReadonlyMap<string, RenderPage> = new Map<string, RenderPage>([
  ['docs/reference/cli.md', renderCliPage],
  ['docs/reference/server-options.md', renderServerOptionsPage],
  ['docs/reference/cluster-settings.md', renderClusterSettingsPage],
  ['docs/reference/errors.md', renderErrorsPage],
  ['docs/reference/limits.md', renderLimitsPage],
  ['docs/reference/metrics.md', renderMetricsPage],
  ['docs/reference/redis-commands.md', renderRedisCommandsPage],
  ['docs/reference/rpcs.md', renderRpcsPage],
  [upgradePage, renderUpgradePage],
  ['docs/reference/typescript-api.md', renderTypeScriptApiPage],
]);
