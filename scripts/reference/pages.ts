/** The generated reference pages. `npm run docs` writes them, and a test fails when one is stale. */
import { renderClusterSettingsPage } from './cluster-settings-page.js';
import { renderMetricsPage } from './metrics-page.js';
import { renderServerOptionsPage } from './server-options-page.js';

/** Maps the path of each page, relative to the project root, to the function that renders it. */
export const referencePages: ReadonlyMap<string, () => string | Promise<string>> = new Map([
  ['docs/reference/server-options.md', renderServerOptionsPage],
  ['docs/reference/cluster-settings.md', renderClusterSettingsPage],
  ['docs/reference/metrics.md', renderMetricsPage],
]);
