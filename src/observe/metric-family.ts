/** The description of a metric whose samples are read at scrape time. */

type Labels = Readonly<Record<string, string>>;
export type AddSample = (labels: Labels, value: number) => void;

export interface MetricFamily {
  readonly name: string;
  readonly help: string;
  readonly labels?: readonly string[];
  /** Reports the current samples by calling `add` once for each. */
  readonly read: (add: AddSample) => void;
}
