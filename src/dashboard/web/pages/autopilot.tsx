/** The autopilot's card on the Overview page: its mode, its plan and its recent actions. */
import type { JSX } from 'preact';
import type { Autopilot } from '../../protocol.js';
import { Card, Facts } from '../components/card.js';
import { Badge, type Tone } from '../components/status.js';
import { Table } from '../components/table.js';
import { Sentence } from '../components/text.js';
import { useDashboard } from '../state/context.js';
import { capitalize } from '../text/format.js';
import { listOperationColumns } from './migrations.js';

const modeTones: Record<Autopilot['mode'], Tone> = { off: 'neutral', advise: 'active', on: 'good' };

export function AutopilotCard(): JSX.Element | null {
  const { autopilot, gatheredAtMs } = useDashboard().overview;
  if (autopilot === null) return null;
  const { mode, plan, recent } = autopilot;
  const facts = Object.fromEntries(
    plan.map(([title, text]) => [capitalize(title), <Sentence key={title} text={text} />]),
  );
  return (
    <Card title="Autopilot" remark={<Badge tone={modeTones[mode]}>{capitalize(mode)}</Badge>}>
      <div class="card-body autopilot-plan">
        <Facts facts={facts} />
      </div>
      {recent.length > 0 && (
        <Table
          label="Recent actions"
          columns={listOperationColumns('Recent action', gatheredAtMs)}
          rows={recent}
          identify={({ id }) => id}
        />
      )}
    </Card>
  );
}
