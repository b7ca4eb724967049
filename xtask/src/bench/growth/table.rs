//! The report, as a Markdown table.

use super::run::Measurement;

pub fn render(rows: &[[Measurement; 2]]) -> String {
    let mut text =
        "| feature | sizes | time, ms | growth | CPU time, ms | growth | the job's growth |\n".to_owned();
    text += &format!("|{}\n", " --- |".repeat(7));
    for [usual, large] in rows {
        let sizes =
            format!("{} → {} {}", grouped(usual.size.count), grouped(large.size.count), usual.size.unit);
        let wall = times(usual.wall_millis, large.wall_millis);
        let cpu = times(usual.cpu_millis, large.cpu_millis);
        let job = if usual.size.is_the_job { 10 } else { 1 };
        text += &format!("| {} | {sizes} | {wall} | {cpu} | {job} |\n", usual.feature);
    }
    text
}

/// Two cells: both times, and their ratio unless the first was too short to measure.
fn times(usual: f64, large: f64) -> String {
    let shown =
        |millis: f64| if millis < 10.0 { format!("{millis:.1}") } else { grouped(millis.round() as usize) };
    let growth = if usual > 0.0 { format!("{:.1}", large / usual) } else { "–".to_owned() };
    format!("{} → {} | {growth}", shown(usual), shown(large))
}

fn grouped(number: usize) -> String {
    if number < 1000 {
        number.to_string()
    } else {
        format!("{},{:03}", grouped(number / 1000), number % 1000)
    }
}

#[cfg(test)]
mod tests {
    use super::super::run::Size;
    use super::*;

    #[test]
    fn a_row_has_both_sizes_both_times_and_the_growth() {
        let measurement = |count, wall_millis, cpu_millis| Measurement {
            feature: "get".to_owned(),
            size: Size::among(count, "pods"),
            wall_millis,
            cpu_millis,
        };
        let table = render(&[[measurement(500, 4.0, 0.0), measurement(5000, 1002.4, 10.0)]]);
        let expected = "| get | 500 → 5,000 pods | 4.0 → 1,002 | 250.6 | 0.0 → 10 | – | 1 |";
        assert_eq!(table.lines().nth(2), Some(expected));
    }
}
