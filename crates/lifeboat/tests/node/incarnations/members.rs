//! Tests that the members of a cluster share one incarnation, although each has its own backups.

use crate::incarnations::scenario::{ClusterScenario, HOUR};

#[test]
fn lagging_node_stays_in_the_same_incarnation() {
    let Some(mut story) = ClusterScenario::begin() else {
        return;
    };
    story.put("web", "1");
    story.back_up();
    story.on_other_node();
    story.back_up();
    story.on_other_node();
    for value in ["2", "3"] {
        story.later(HOUR);
        story.put("web", value);
        story.back_up();
    }
    story.ask_restore_latest();
    let ahead = story.truth.observation_times();
    story.on_other_node();
    for at in &ahead {
        story.ask_get(*at);
        story.ask_restore_to(*at);
    }
    // The lagging node resumes where it left off.
    story.put("web", "4");
    story.back_up();
    story.ask_restore_latest();
    for at in ahead {
        story.ask_get(at);
        story.ask_restore_to(at);
    }
    story.end();
}

#[test]
fn replacing_a_member_does_not_start_an_incarnation() {
    let Some(mut story) = ClusterScenario::begin() else {
        return;
    };
    story.put("web", "old");
    story.back_up();
    let before = story.truth.last_observed_at();
    story.later(HOUR);
    story.replace_member();
    story.put("web", "new");
    story.back_up();
    let now = story.truth.last_observed_at();
    for (at, value) in [(before, "old"), (now, "new")] {
        let right = [("web".to_string(), value.to_string())].into();
        let shown = story.get_all(at);
        story.must_know(&shown, &right);
        let restored = story.restored(&["--to", &at.to_string()]);
        story.must_know(&restored, &right);
    }
    story.ask_restore_latest();
    story.end();
}
