//! Draws kactor's results relative to Kubernetes and etcd as an SVG bar chart on a logarithmic scale.

use crate::metric::{Goal, Metric, round};

const ROW_HEIGHT: usize = 20;
const TOP: usize = 70;
const LABELS_END: f64 = 400.0;
const PIXELS_PER_DOUBLING: f64 = 48.0;
const GRID: [f64; 9] = [0.25, 0.5, 1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0];

/// Ratios outside the grid are drawn at its edge; their labels show the real value.
fn x_of(ratio: f64) -> f64 {
    let doublings = (ratio.clamp(GRID[0], GRID[GRID.len() - 1]) / GRID[0]).log2();
    (LABELS_END + 12.0 + doublings * PIXELS_PER_DOUBLING).round()
}

pub fn svg(metrics: &[Metric]) -> String {
    let bars: Vec<_> = metrics.iter().filter_map(|it| Some((it, it.ratio()?))).collect();
    let bottom = TOP + bars.len() * ROW_HEIGHT;
    let mut svg = format!(
        r##"<svg xmlns="http://www.w3.org/2000/svg" width="860" height="{}" font-family="sans-serif" font-size="12">
<rect width="100%" height="100%" fill="#fff"/>
<text x="12" y="20" font-size="14" font-weight="bold">kactor relative to Kubernetes (higher is better)</text>
<text x="12" y="38">A black mark is a goal for the ratio. An orange bar misses its goal.</text>
"##,
        bottom + 10
    );
    for ratio in GRID {
        let (x, y) = (x_of(ratio), TOP - 8);
        svg += &format!("<path d=\"M{x} {TOP}V{bottom}\" stroke=\"#ddd\"/>\n");
        svg += &format!("<text x=\"{x}\" y=\"{y}\" text-anchor=\"middle\">{ratio}</text>\n");
    }
    for (nth, (metric, ratio)) in bars.into_iter().enumerate() {
        let (y, name) = (TOP + nth * ROW_HEIGHT + ROW_HEIGHT / 2, &metric.name);
        let (start, end, text_y) = (x_of(1.0), x_of(ratio), y + 4);
        let color = if metric.meets_goal() == Some(false) { "#e69f00" } else { "#0072b2" };
        svg +=
            &format!("<text x=\"{LABELS_END}\" y=\"{text_y}\" text-anchor=\"end\">{name}</text>\n");
        svg +=
            &format!("<path d=\"M{start} {y}H{end}\" stroke=\"{color}\" stroke-width=\"13\"/>\n");
        if let Some(Goal::Ratio(goal)) = metric.goal {
            let (x, top) = (x_of(goal), y - 9);
            svg += &format!("<path d=\"M{x} {top}v18\" stroke=\"#000\" stroke-width=\"2\"/>\n");
        }
        svg += &format!(
            "<text x=\"848\" y=\"{text_y}\" text-anchor=\"end\">{}</text>\n",
            round(ratio)
        );
    }
    svg + "</svg>\n"
}
