/** Lists problems and advice with their remedies. Shards that have the same problem share one entry. */
import type { JSX } from 'preact';
import { useState } from 'preact/hooks';
import type { Overview, Problem } from '../../protocol.js';
import { Card } from '../components/card.js';
import { GroupLink, metadataGroupId, nameGroup, NodeLink } from '../components/cluster.js';
import { Badge, type Tone } from '../components/status.js';
import { Sentence } from '../components/text.js';
import { capitalize, countNoun, formatCount } from '../text/format.js';

const entriesAtFirst = 4;
const linksMax = 10;
const severityTones: Record<Problem['severity'], Tone> = {
  critical: 'bad',
  degraded: 'warn',
  warning: 'neutral',
};

interface Entry extends Omit<Problem, 'subject'> {
  readonly subjects: Problem['subject'][];
}

function mergeProblems(problems: readonly Problem[]): readonly Entry[] {
  const entries = new Map<string, Entry>();
  for (const { subject, ...problem } of problems) {
    const text = problem.text.replace(/^(shard \d+|metadata): /i, '');
    const identity = JSON.stringify([problem.severity, text, problem.remedy]);
    const entry = entries.get(identity) ?? { ...problem, text, subjects: [] };
    entry.subjects.push(subject);
    entries.set(identity, entry);
  }
  return [...entries.values()];
}

interface ProblemsProps {
  readonly problems: readonly Problem[];
  /** The number of further problems that the server left out. */
  readonly omitted?: number;
}

export function Problems({ problems, omitted = 0 }: ProblemsProps): JSX.Element | null {
  const [isExpanded, setExpanded] = useState(false);
  const [first] = problems;
  if (first === undefined) return null;
  const entries = mergeProblems(problems);
  const hidden = entries.length - entriesAtFirst;
  return (
    <Card
      title="Problems"
      tone={severityTones[first.severity]}
      remark={
        omitted === 0
          ? problems.length
          : `the first ${problems.length} of ${formatCount(problems.length + omitted)}`
      }
      controls={
        hidden > 0 && (
          <button type="button" class="button" onClick={() => setExpanded(!isExpanded)}>
            {isExpanded ? 'Show fewer' : `Show ${hidden} more`}
          </button>
        )
      }
    >
      <ul class="problems">
        {(isExpanded ? entries : entries.slice(0, entriesAtFirst)).map((entry, at) => (
          <ProblemEntry key={at} entry={entry} isPartial={omitted > 0} />
        ))}
      </ul>
    </Card>
  );
}

export function LoadAdvice({ advice }: Required<Pick<Overview, 'advice'>>): JSX.Element | null {
  if (advice.length === 0) return null;
  return (
    <Card title="Advice on load">
      <ul class="problems">
        {advice.map(({ text, remedy }, at) => (
          <li key={at}>
            <Badge tone="neutral">Advice</Badge>
            <div>
              <strong>
                <Sentence text={text} />
              </strong>
              <p class="muted">
                <Sentence text={remedy} />
              </p>
            </div>
          </li>
        ))}
      </ul>
    </Card>
  );
}

/** Names the groups of an entry. If the list of problems is partial, there may be more. */
function nameGroups({ subjects, text }: Entry, isPartial: boolean): string {
  const namesItsShard = /^shard \d+ /.test(text);
  if (namesItsShard) return '';
  const ids = subjects.flatMap((subject) => (subject.kind === 'group' ? [subject.id] : []));
  if (ids.length <= 1) return ids.map((id) => `${nameGroup(id)}: `).join('');
  const shardCount = ids.filter((id) => id !== metadataGroupId).length;
  const shards = `${isPartial ? 'at least ' : ''}${countNoun(shardCount, 'shard')}`;
  return shardCount < ids.length ? `metadata and ${shards}: ` : `${shards}: `;
}

function ProblemEntry(props: { readonly entry: Entry; readonly isPartial: boolean }): JSX.Element {
  const { severity, text, remedy, subjects } = props.entry;
  return (
    <li>
      <Badge tone={severityTones[severity]}>{capitalize(severity)}</Badge>
      <div>
        <strong>
          <Sentence text={nameGroups(props.entry, props.isPartial) + text} />
        </strong>
        {remedy !== '' && (
          <p class="muted">
            <Sentence text={remedy} />
          </p>
        )}
        <p class="row subjects">
          {subjects.slice(0, linksMax).map((subject) => {
            if (subject.kind === 'cluster') return null;
            const Link = subject.kind === 'node' ? NodeLink : GroupLink;
            return <Link key={subject.id} id={subject.id} />;
          })}
          {subjects.length > linksMax && <span class="muted">and more</span>}
        </p>
      </div>
    </li>
  );
}
