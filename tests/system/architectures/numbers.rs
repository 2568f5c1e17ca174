//! Commands whose results depend on floating-point arithmetic or on vector instructions, with
//! random operands. All of them succeed, and their replies depend only on the earlier ones.

use raftkv_test_support::random::Random;

type Command = Vec<Vec<u8>>;

const ROUNDS: usize = 40;
const DIMENSIONS: usize = 37;
const WORDS: [&str; 8] = ["running", "runs", "locks", "queue", "leader", "vote", "log", "term"];

/// A placeholder is a whole word, except `#`, which is the number of the round. `x` is any number,
/// `u` one from 0 to 1, `lon` and `lat` a position, `text` some words, `vector` a blob, `elements`
/// a list for HyperLogLog, and `~` stands for a space within an argument.
const SETUP: [&str; 2] = [
    "FT.CREATE index ON HASH PREFIX 1 doc: SCHEMA body TEXT price NUMERIC \
     cosine VECTOR FLAT 6 TYPE FLOAT32 DIM 37 DISTANCE_METRIC COSINE \
     l2 VECTOR FLAT 6 TYPE FLOAT32 DIM 37 DISTANCE_METRIC L2 \
     ip VECTOR FLAT 6 TYPE FLOAT32 DIM 37 DISTANCE_METRIC IP",
    r#"JSON.SET json $ {"sum":0.1,"product":1.1}"#,
];
const ROUND: [&str; 42] = [
    "INCRBYFLOAT float x",
    "HINCRBYFLOAT hash field x",
    "JSON.NUMINCRBY json $.sum x",
    "JSON.NUMMULTBY json $.product u",
    "ZADD one x member# inf top -0 zero",
    "ZADD two x member# -inf top 0 zero",
    "ZINCRBY one x member0",
    "ZUNIONSTORE union 2 one two WEIGHTS x x",
    "ZINTERSTORE least 2 one two WEIGHTS x 0 AGGREGATE MIN",
    "ZUNION 2 union least AGGREGATE MAX WITHSCORES",
    "RPUSH list x",
    "SORT list STORE sorted",
    "PFADD counter elements",
    "PFCOUNT counter",
    "PFADD counter# elements",
    "PFCOUNT counter counter#",
    "PFMERGE merged counter counter#",
    "GET merged",
    "APPEND bits vector",
    "BITOP XOR mixed mixed bits merged",
    "BITOP ANDOR masked bits mixed merged",
    "BITCOUNT masked",
    "SETBIT sparse 1#000 1",
    "BITPOS sparse 1 #",
    "LCS bits masked LEN",
    "GEOADD places lon lat place#",
    "GEODIST places place0 place# ft",
    "GEOSEARCH places FROMLONLAT lon lat BYRADIUS 9000 km ASC WITHDIST WITHCOORD WITHHASH",
    "GEOSEARCHSTORE near places FROMLONLAT lon lat BYBOX 15000 9000 km STOREDIST",
    "ZRANGE near 0 -1 WITHSCORES",
    "HSET doc:# body text price x cosine vector l2 vector ip vector",
    "FT.SEARCH index run|lock|queue WITHSCORES NOCONTENT",
    "FT.SEARCH index *=>[KNN~5~@cosine~$v~AS~d] PARAMS 2 v vector RETURN 1 d SORTBY d DIALECT 2",
    "FT.SEARCH index *=>[KNN~5~@l2~$v~AS~d] PARAMS 2 v vector RETURN 1 d SORTBY d DIALECT 2",
    "FT.SEARCH index *=>[KNN~5~@ip~$v~AS~d] PARAMS 2 v vector RETURN 1 d SORTBY d DIALECT 2",
    "FT.AGGREGATE index * LOAD 1 @price APPLY log(abs(@price))*sqrt(2)+exp(@price%3)^1.5 AS y \
     GROUPBY 0 REDUCE AVG 1 @y AS mean REDUCE STDDEV 1 @y AS deviation REDUCE MIN 1 @y AS least",
    "EVAL return~redis.call('incrbyfloat',KEYS[1],ARGV[1]%ARGV[2]*ARGV[2]+ARGV[1]) 1 lua x u",
    "EVAL return~string.format('%.17g~%d~%.3f',ARGV[1]%ARGV[2],ARGV[1],math.sqrt(ARGV[2])) 0 x u",
    "EVAL return~{ARGV[1]+0,bit.tobit(ARGV[1]*1e6),bit.tohex(bit.bxor(ARGV[1],-1))} 0 x",
    "EVAL return~{cjson.encode({ARGV[1]/3}),cmsgpack.pack(ARGV[1]/3),struct.pack('f',ARGV[1])} 0 x",
    "EVAL math.randomseed(#)~return~{math.random(1e6),string.upper(ARGV[1]):byte(1,-1)} 0 vector",
    "EVAL local~t={}~for~w~in~ARGV[1]:gmatch('%a+')~do~t[w]=1~end~return~cjson.encode(t) 0 text",
];

pub(super) fn commands(random: &mut Random) -> Vec<Command> {
    let rounds = (0..ROUNDS).flat_map(|round| ROUND.map(|it| it.replace('#', &round.to_string())));
    let templates = SETUP.map(String::from).into_iter().chain(rounds);
    templates.map(|it| it.split(' ').flat_map(|word| fill(word, random)).collect()).collect()
}

/// Returns whether this is a search by position, text or vector, or an aggregation.
pub(super) fn is_query(command: &Command) -> bool {
    ["GEOSEARCH", "FT.SEARCH", "FT.AGGREGATE"].iter().any(|name| command[0] == name.as_bytes())
}

/// Returns the arguments that a word of a template stands for.
fn fill(word: &str, random: &mut Random) -> Vec<Vec<u8>> {
    let mut within = |limit: f64| ((random.next() >> 11) as f64 / 2f64.powi(52) - 1.0) * limit;
    let text = match word {
        "x" => within(1000.0).to_string(),
        "u" => within(1.0).abs().to_string(),
        "lon" => within(180.0).to_string(),
        "lat" => within(85.0).to_string(),
        "text" => Vec::from_iter((0..=random.below(12)).map(|_| random.pick(&WORDS))).join(" "),
        "elements" => return (0..200).map(|_| random.bytes(11)).collect(),
        "vector" => {
            return vec![
                (0..DIMENSIONS).flat_map(|_| (within(9.0) as f32).to_le_bytes()).collect(),
            ];
        }
        word => word.replace('~', " "),
    };
    vec![text.into()]
}
