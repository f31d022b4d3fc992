/**
 * A Prometheus histogram for hot paths. The Histogram of prom-client validates and hashes its
 * labels on every observation, which takes 1 us. This subclass only increments counters, and builds
 * the samples at scrape time.
 */
import { Histogram, type MetricObjectWithValues, type MetricValueWithName } from 'prom-client';

export interface FastHistogramOptions {
  readonly name: string;
  readonly help: string;
  /** The name of the histogram's only label, if it has one. */
  readonly label?: string;
  /** The upper bounds of the buckets, in ascending order. */
  readonly bounds: readonly number[];
}

interface HistogramSeries {
  sum: number;
  /** One count per bucket, plus a last one for values above the highest bound. */
  readonly counts: Float64Array;
}

export class FastHistogram extends Histogram {
  private readonly options: FastHistogramOptions;
  private readonly seriesByLabel = new Map<string, HistogramSeries>();

  constructor(options: FastHistogramOptions) {
    const labelNames = options.label === undefined ? [] : [options.label];
    super({ name: options.name, help: options.help, labelNames, registers: [] });
    this.options = options;
    if (options.label === undefined) this.getSeries('');
  }

  add(value: number, label = '', count = 1): void {
    const series = this.getSeries(label);
    const { bounds } = this.options;
    let at = 0;
    while (at < bounds.length && value > (bounds[at] ?? 0)) at++;
    series.counts[at] = (series.counts[at] ?? 0) + count;
    series.sum += value * count;
  }

  /** Called by prom-client for each scrape. */
  getForPromString(): Pick<
    MetricObjectWithValues<MetricValueWithName<string>>,
    'name' | 'help' | 'values'
  > & { readonly type: 'histogram' } {
    const { name, help, label, bounds } = this.options;
    const values: MetricValueWithName<string>[] = [];
    for (const [each, { sum, counts }] of this.seriesByLabel) {
      const labels = label === undefined ? {} : { [label]: each };
      let value = 0;
      for (const [at, count] of counts.entries()) {
        value += count;
        values.push({
          metricName: `${name}_bucket`,
          labels: { le: bounds[at] ?? '+Inf', ...labels },
          value,
        });
      }
      values.push(
        { metricName: `${name}_sum`, labels, value: sum },
        { metricName: `${name}_count`, labels, value },
      );
    }
    return { name, help, type: 'histogram', values };
  }

  private getSeries(label: string): HistogramSeries {
    let series = this.seriesByLabel.get(label);
    if (series === undefined) {
      series = { sum: 0, counts: new Float64Array(this.options.bounds.length + 1) };
      this.seriesByLabel.set(label, series);
    }
    return series;
  }
}
