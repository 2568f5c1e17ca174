//! The explanation of each violation, for a reader of the paper.

/// Returns the headline of a failure, and the rule that it breaks. `name` is a property in
/// `safety.rs`, a causal rule in `rules/`, or one of the checker's own names.
pub(crate) fn explain(name: &str) -> (String, &'static str) {
    let headline = match name {
        "Unfinished" => "An exercise is not finished".into(),
        "Panic" => "Your code causes a panic".into(),
        "Endless Loop" => "Your code does not return".into(),
        _ if name.ends_with(" Rule") => format!("The {name} is violated"),
        _ => format!("{name} is violated"),
    };
    let rule = RULES.iter().find(|(known, _)| *known == name);
    (headline, rule.map_or("", |(_, rule)| rule))
}

const RULES: &[(&str, &str)] = &[
    ("Unfinished", "Replace each todo!() with the code that the comment above it asks for."),
    (
        "Panic",
        "No order of messages, timeouts and crashes may make a server panic. If the line is not \
         one of yours, your code has broken the invariant that the line checks.",
    ),
    (
        "Endless Loop",
        "A server must finish each event, but this one has run for two seconds, or has kept using \
         more memory. Look for an endless loop, for functions that call each other without end, or \
         for a result that makes the caller try again forever.",
    ),
    ("Termination", "If no timer fires, the servers must stop sending messages at some point."),
    (
        "Liveness",
        "A majority of servers that reach each other must elect a leader, commit and apply its \
         log, and answer reads, even if new requests never stop arriving.",
    ),
    (
        "Stability",
        "A server may campaign only after a whole election timeout in which it has not heard from a \
         leader, and has not given its vote (§5.2).",
    ),
    (
        "Check-Quorum",
        "A leader must keep its role while it and the servers that respond are a majority. \
         Otherwise it must step down, so that its clients look for the new leader (thesis §6.2).",
    ),
    (
        "Leadership Transfer",
        "The server that a leader asks to take over must win its election at once (thesis §3.10).",
    ),
    ("Election Safety", "A term must have at most one leader (Figure 3)."),
    ("Leader Append-Only", "A leader must not overwrite or delete its entries (Figure 3)."),
    ("Log Matching", "Two logs that share an entry must be identical up to that entry (Figure 3)."),
    ("Leader Completeness", "Every later leader must have every committed entry (Figure 3)."),
    (
        "State Machine Safety",
        "All servers must apply the same committed entries, each once and in order (Figure 3).",
    ),
    ("Linearizability", "A read must see every write that completed before the read began (§8)."),
    (
        "Term Rule",
        "A server must adopt every higher term that it sees, and must never return to an older \
         term (§5.1). Otherwise a deposed leader can still commit entries.",
    ),
    (
        "Vote Rule",
        "A server must record its vote, vote at most once per term, and vote only for a log at \
         least as up-to-date as its own (§5.2, §5.4.1). Otherwise a term can have two leaders, or \
         a leader can lack committed entries.",
    ),
    (
        "Election Rule",
        "A candidate may lead only with votes from a majority, all given in its current term \
         (§5.2). Otherwise a term can have two leaders.",
    ),
    (
        "Log Rule",
        "A follower may change its log only after the consistency check, may remove only entries \
         that conflict, and may acknowledge only entries that match the leader's (§5.3, §7). \
         Otherwise logs diverge, or a committed entry is lost.",
    ),
    (
        "Commit Rule",
        "A leader may commit an entry only if it is of the current term and a majority has stored \
         it, and a follower only if it is known to match the leader's (§5.3, §5.4.2). Otherwise a \
         later leader can replace an entry that was applied.",
    ),
    (
        "Durability Rule",
        "A vote or an entry must be on disk before it is announced or counted (Figure 2). \
         Otherwise a crash lets the server vote twice, or loses a committed entry.",
    ),
    (
        "Read Rule",
        "A leader may answer a read only after it has committed an entry of its term, and a \
         majority has confirmed that term since the read arrived (thesis §6.4). Otherwise the read \
         can miss a committed write.",
    ),
    (
        "Membership Rule",
        "A server must use the latest configuration in its log or its snapshot (§6, §7). \
         Otherwise servers disagree about who votes.",
    ),
];
