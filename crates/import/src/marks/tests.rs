//! Tests of the list reader, from text to entries, warnings and errors.

use highwater_common::sequence::IdForm;

use super::*;

/// The entries of every list that stands for the clean one.
const BOTH: &str = "photos=1234567 albums=41";

fn parse(purpose: Purpose, text: &str) -> Result<(Vec<Mark>, Vec<String>), String> {
    let parsed = List::new("f", purpose, Vec::new()).parse(text);
    parsed.map_err(|error| error.to_string())
}

/// Returns the entries as `name=mark` words, or the error.
fn entries(purpose: Purpose, text: &str) -> String {
    let word = |mark: &Mark| format!("{}={}", mark.sequence, mark.number());
    match parse(purpose, text) {
        Ok((marks, _)) => marks.iter().map(word).collect::<Vec<_>>().join(" "),
        Err(error) => error,
    }
}

#[test]
fn output_of_common_tools_equals_the_clean_list() {
    for text in [
        // Spreadsheets.
        "\u{feff}sep=;\r\nSequence;At Least\r\nphotos;1.234.567\r\nalbums;41,00\r\n;\r\n",
        "sep=:\nsequence:at_least\nphotos:1234567\nalbums:41",
        "Marks for 2024,,\n,,\n,sequence,at_least\n,photos,\"1,234,567\"\n,,\n,albums,41\n",
        "sequence,at_least,,\nphotos,=\"1234567\",,\nalbums,\"=\"\"41\"\"\",,checked\n",
        "sequence,note,at_least\nphotos,\"two\nlines, \"\"quoted\"\"\",1234567\nalbums,,41\n",
        "sequence,at_least,note\nphotos,1234567,\"a\nb, c, d\"\nalbums,41,5\" disk\n",
        "#,sequence,at_least\n#1,photos,1234567\n#2,albums,41\n",
        // psql.
        " sequence | at_least \n----------+----------\n photos   |  1234567\n albums   |       41\n(2 rows)\n\nTime: 0.4 ms\n",
        "SET\nsequence|at_least\nphotos|1234567\nalbums|41\n(2 Zeilen)\n",
        "sequence at_least\n-------- --------\nphotos    1234567\nalbums         41\n(2 rows)\n",
        "┌──────────┬──────────┐\n│ sequence │ at_least │\n├──────────┼──────────┤\n│ photos   │  1234567 │\n│ albums   │       41 │\n└──────────┴──────────┘\n",
        "sequence\tat_least\tstart\nphotos\t1234567\t\\N\nalbums\t41\t1\nCOPY 2\n",
        // mysql, sqlite3 and sqlcmd.
        "+---+---+\n| sequence | at_least |\n+---+---+\n| photos | 1234567 |\n| albums | 41 |\n+---+---+\n2 rows in set (0.001 sec)\n",
        "| sequence | at_least |\n|:--|--:|\n| `photos` | 1234567 |\n| albums | 41 |\n",
        "'sequence','at_least'\n'photos',1234567\n'albums',41\n",
        "sequence  column           at_least\n--------  ---------------  --------\nphotos    bigint unsigned  1234567\nalbums                     41\n",
        "sequence at_least\n-------- --------\nphotos 1234567\nalbums 41\n\n(2 rows affected)\n",
        // pandas, R and PowerShell.
        ",sequence,at_least\n0,photos,1234567.0\n1,,\n2,albums,41.0\n",
        "\"sequence\" \"at_least\"\n\"1\" \"photos\" 1234567\n\"2\" \"albums\" 41\n",
        "  sequence  at_least\n0   photos   1234567\n1   albums        41\n",
        "#TYPE System.Data.DataRow\n\"sequence\",\"at_least\"\n\"photos\",\"1234567\"\n\"albums\",\"41\"\n",
        // Concatenated exports.
        "sequence,at_least\nphotos,1234567\n\u{feff}at_least\tsequence\n41\talbums\n",
        // JSON.
        "[{\"Sequence\":\"photos\",\"at_least\":1234567.0,\"start\":null},{\"sequence\":\"albums\",\"at_least\":41.000,\"note\":[]}]",
        "{\n \"sequence\": \"photos\",\n \"at_least\": \"1234567\"\n}\n{\"sequence\":\"albums\",\"at_least\":41}",
    ] {
        assert_eq!(entries(Purpose::Marks, text), BOTH, "{text}");
        assert_eq!(entries(Purpose::Floors, text), BOTH, "{text}");
    }
}

#[test]
fn every_combination_of_separator_quoting_line_end_and_decoration_equals_the_clean_list() {
    let quotings: [fn(&str) -> String; 4] = [
        str::to_owned,
        |cell| format!("\"{cell}\""),
        |cell| format!("  {cell} "),
        |cell| format!(" \"{cell}\" "),
    ];
    let decorations = [
        "H P A",
        "title blank H P blank A blank",
        "comment H comment P A",
        "rule H rule P A rule footer",
        "H P H A empty empty",
    ];
    for separator in [",", ";", "\t", "|", " "] {
        for quote in quotings {
            let row = |cells: [&str; 2]| cells.map(quote).join(separator);
            let line = |kind| match kind {
                "H" => row(["SEQUENCE", "At_Least"]),
                "P" => row(["photos", "1234567"]),
                "A" => row(["albums", "41"]),
                "empty" => row(["", ""]),
                "title" => "Exported on 2024-01-31".to_owned(),
                "comment" => "# from the \"main database".to_owned(),
                "rule" => "-----+-----".to_owned(),
                "footer" => "(2 rows)".to_owned(),
                _ => String::new(),
            };
            for decoration in decorations {
                let lines: Vec<String> = decoration.split(' ').map(line).collect();
                for end in ["\n", "\r\n", "\r"] {
                    for text in [lines.join(end), lines.join(end) + end] {
                        assert_eq!(entries(Purpose::Marks, &text), BOTH, "{text:?}");
                        assert_eq!(entries(Purpose::Floors, &text), BOTH, "{text:?}");
                    }
                }
            }
        }
    }
}

#[test]
fn invalid_text_is_rejected_only_in_a_name_or_a_number() {
    for text in [
        "# r?vis?\nsequence,at_least\nphotos,1234567\nalbums,41\n",
        "Comptes arr?t?s\nsequence,at_least\nphotos,1234567\nalbums,41\n",
        "sequence,at_least,libell?\nphotos,1234567,?t?\nalbums,41,\n",
        "sequence|at_least\nphotos|1234567\nalbums|41\n(2 ??dky)\n",
        r#"[{"sequence":"photos","at_least":1234567,"note":"?"},{"sequence":"albums","at_least":41}]"#,
    ] {
        let text = text.replace('?', "\u{fffd}");
        assert_eq!(entries(Purpose::Marks, &text), BOTH, "{text}");
        assert_eq!(entries(Purpose::Floors, &text), BOTH, "{text}");
    }
    for text in [
        "sequence,at_least\ncaf?,1\n",
        "sequence,at_least\nphotos?,1\n",
        "sequence;at_least\nphotos;1?234\n",
        "sequence?,at_least\nphotos,1\n",
        "photos;1?234\nsequence;at_least\nalbums;41\n",
        "photos?;1234\nsequence;at_least\nalbums;41\n",
        r#"{"sequence":"photos","at_least":"1?234"}"#,
    ] {
        let text = text.replace('?', "\u{fffd}");
        for purpose in [Purpose::Marks, Purpose::Floors] {
            let error = entries(purpose, &text);
            assert!(error.contains("save the file as UTF-8"), "{text}: {error}");
        }
    }
}

#[test]
fn numbers_are_read_exactly_or_rejected() {
    use number::NumberError::{DigitsDropped, Invalid, Negative, TooLarge};
    use number::Reading::{Exact, Larger};

    for text in [
        "1234567",
        "001234567",
        "+1234567",
        "'1234567",
        "1,234,567",
        "1.234.567",
        "1 234 567",
        "1\u{a0}234\u{a0}567",
        "1\u{202f}234\u{202f}567,00",
        "1'234'567",
        "12,34,567",
        "1,234,567.000",
        "1234567.000",
        "1.234567E+06",
        "1.234567000e6",
    ] {
        assert_eq!(number::parse(text), Ok(Exact(1_234_567)), "{text}");
    }
    for (text, expected) in [
        ("18446744073709551615", Ok(Exact(u64::MAX))),
        ("41,999", Ok(Larger(41_999))),
        ("41.000", Ok(Larger(41_000))),
        ("0.000", Ok(Exact(0))),
        ("18446744073709551616", Err(TooLarge)),
        ("-1", Err(Negative)),
        ("7.21576E+16", Err(DigitsDropped)),
        ("1e+05", Err(DigitsDropped)),
        ("9007199254740992.0", Err(DigitsDropped)),
        ("1.5", Err(Invalid)),
        ("1,234,00", Err(Invalid)),
        ("1,234.567", Err(Invalid)),
        ("1234,567", Err(Invalid)),
        ("12k", Err(Invalid)),
        ("########", Err(Invalid)),
    ] {
        assert_eq!(number::parse(text), expected, "{text}");
    }
}

#[test]
fn doubtful_list_is_rejected_with_its_line_and_cause() {
    for (text, line, cause) in [
        ("", 1, "has no marks"),
        ("sequence,at_least\n", 1, "has no marks"),
        ("[]", 1, "has no marks"),
        ("p,7\n", 1, "header row is missing"),
        ("p,7\nsequence,at_least\nq,8", 1, "above the header"),
        ("sequence,max_value\np,7", 1, "at_least is missing"),
        ("sequence,at_least,At Least\np,7,8", 1, "appears twice"),
        ("sequence,at_least,incremnt\np,7,8", 1, "to increment"),
        ("sequence,at_least,increment_by\np,7,8", 1, "to increment"),
        ("sequence,at_least\nok,1\np,NULL", 3, "of p is NULL"),
        ("sequence,at_least\rok,1\rp,", 3, "of p is NULL"),
        ("sequence,at_least\n,5", 2, "invalid name"),
        ("sequence,at_least\n#REF!,5", 2, "invalid name"),
        ("id,sequence,at_least\n#1,p,x", 2, "not an integer"),
        ("sequence,at_least\np,7,8", 2, "more cells"),
        ("sequence,at_least,,,\np,7,,q,8", 2, "more cells"),
        ("sequence,at_least,start\np,7", 2, "fewer cells"),
        ("sequence,at_least\np,7\n...\nq,8", 3, "fewer cells"),
        ("sequence,at_least\np,7\nERROR: lost", 3, "fewer cells"),
        ("sequence,at_least\np,41,999", 2, "one number"),
        ("sequence,at_least,\np,41,999", 2, "one number"),
        ("sequence,at_least,note\np,41,999", 2, "one number"),
        ("sequence,at_least,a,b\np,12,34,567", 2, "one number"),
        ("sequence,at_least,start\np,41,999,", 2, "one number"),
        ("sequence at_least note\np 41 999", 2, "one number"),
        ("at_least,sequence\n1,234,p", 2, "one number"),
        ("sequence,at_least,n\np,1,\"a\nq,2,b", 2, "not closed"),
        ("sequence,at_least,n\np,1,\"a\nq,2,b\"", 2, "not closed"),
        ("sequence,n,at_least\np,\",100\nq,\",2", 2, "not closed"),
        ("sequence,at_least,n\np,100,\"\nq,2,\"", 2, "not closed"),
        ("sequence,at_least,\"n\np,1,x\"\nq,2,y", 1, "not closed"),
        ("sequence|at_least\np|\"1234", 2, "not closed"),
        ("sequence,at_least\np, \"1,234", 2, "not closed"),
        ("| sequence | at_least |\n| p | 41", 2, "no right border"),
        ("sequence,at_least\n#SPILL!,5\nq,2", 2, "invalid name"),
        ("sequence;at_least\n#BEZUG!;5\nq;2", 2, "invalid name"),
        ("sequence;at_least\n#N/D;5\nq;2", 2, "invalid name"),
        ("sequence at_least\nphotos_lo... 5", 2, "truncated"),
        (
            "sequence at_least note\n-------- -------- ----\np                 5",
            3,
            "of p is NULL",
        ),
        ("sequence,at_least,increment\np,1,0", 2, "invalid settings"),
        ("sequence,at_least,max_lease\np,1,0", 2, "max_lease of p"),
        ("sequence,at_least,column\np,1,text", 2, "column of p"),
        ("sequence,at_least\np,x\np,y", 2, "(2 invalid lines)"),
        ("{\"sequence\":\"p\"}", 1, "at_least is missing"),
        ("{\"sequence\":null,\"at_least\":1}", 1, "invalid name"),
        ("{\"sequence\":\"p\",\"at_least\":null}", 1, "is NULL"),
        ("{\"sequence\":\"p\",\"at_least\":1.234}", 1, "integer"),
        (
            "{\"sequence\":\"p\",\"at_least\":9,\"at_least\":1}",
            1,
            "twice",
        ),
        ("[\n[\"p\",1]]", 2, "not a JSON object"),
        ("[\n{\"sequence\":\"p\",\"at_least\":1}\n", 3, "truncated"),
    ] {
        assert_rejected(text, line, cause);
    }
}

#[test]
fn table_is_rejected_only_if_its_footer_proves_that_rows_are_lost() {
    const HEADER: &str = "sequence|at_least\n";
    for rows in [
        "p|7\nq|8\n(2 rows)",
        "p|7\n# q|8\n(2 rows)",
        "p|7\nsequence|at_least\nq|8\n2 rows selected.",
        "p|7\nsequence|at_least\nq|8\n(1 row)",
        "p|7\n(1 row affected)\n(5 rows affected)",
    ] {
        parse(Purpose::Marks, &format!("{HEADER}{rows}")).expect(rows);
    }
    for (rows, line) in [
        ("p|7\n(2 rows)", 3),
        ("p|7\n(1 row)\nsequence|at_least\n(1 row)", 5),
    ] {
        assert_rejected(&format!("{HEADER}{rows}"), line, "delete the footer");
    }
    assert!(entries(Purpose::Floors, "p | 7\n(2 rows)").contains("delete the footer"));
}

fn assert_rejected(text: &str, line: usize, cause: &str) {
    let error = parse(Purpose::Marks, text).unwrap_err();
    assert!(error.starts_with(&format!("f:{line}: ")), "{text}: {error}");
    assert!(error.contains(cause), "{text}: {error}");
}

#[test]
fn unknown_or_incomplete_export_is_rejected_with_its_line_and_cause() {
    for (text, line, cause) in [
        ("sequence,at_least,step\np,7,8", 1, "is not a setting"),
        (
            "sequencename,last_value\np,7",
            1,
            "needs one column schemaname",
        ),
        ("biz_type,max_id\np,7", 1, "needs one column delta"),
        (
            "biz_type,max_id,delta,remainder\np,7,,1",
            2,
            "not an integer",
        ),
        ("biz_tag,max_id,step\np,NULL,5", 2, "not an integer"),
        ("biz_tag,max_id,step\np,41,999,5", 2, "one number"),
        ("biz_tag,max_id\na/b,7", 2, "invalid names: \"a/b\""),
        ("next_val\n7", 1, "AS sequence"),
        ("id\tnext_id\tcache\n0\t7\t100", 1, "AS sequence"),
        (
            "sequence_name,sequence_next_hi_value\np,7",
            1,
            "block number",
        ),
        ("name,current\np,7", 1, "neither a known table"),
        ("PRAGMA foreign_keys=OFF;", 1, "neither a known table"),
        (
            "-[ RECORD 1 ]\nbiz_tag | p\nmax_id | 7",
            1,
            "one field per line",
        ),
        ("<?xml version=\"1.0\"?>", 1, "XML"),
    ] {
        assert_rejected(text, line, cause);
    }
}

#[test]
fn mark_covers_the_digits_that_a_spreadsheet_may_have_dropped() {
    const LIST: &str = "sequence,at_least\np,@";
    const JSON: &str = r#"{"sequence":"p","at_least":@}"#;
    const EXPORT: &str = r#"{"sequence":"p","at_least":@,"highwater_state":"active"}"#;
    const CUT: u64 = 72_157_623_227_190_400;
    for (text, written, mark) in [
        (LIST, 100_000_000_000_000, 100_000_000_000_000),
        (LIST, CUT + 10, CUT + 10),
        (EXPORT, CUT, CUT),
        (LIST, 1_000_000_000_000_000, 1_000_000_000_000_009),
        (LIST, CUT, CUT + 99),
        (LIST, u64::MAX - 51_615, u64::MAX),
        (JSON, CUT, CUT + 99),
        (
            "sequence,at_least,highwater_state\np,@,active",
            CUT,
            CUT + 99,
        ),
        ("sequence,at_least,max_value\np,@,@", CUT, CUT),
        ("biz_tag,max_id\np,@", CUT, CUT + 99),
        ("table_name,auto_increment\np,@", CUT, CUT + 98),
    ] {
        let text = text.replace('@', &written.to_string());

        assert_eq!(
            entries(Purpose::Marks, &text),
            format!("p={mark}"),
            "{text}"
        );
    }
    let floor = entries(Purpose::Floors, &format!("p={CUT}"));
    assert_eq!(floor, format!("p={}", CUT + 99));
}

#[test]
fn suspicious_list_is_accepted_with_a_warning() {
    for (text, warning) in [
        ("sequence,at_least,note\np,7,x", "\"note\" is ignored"),
        ("sequence,at_least\np,\"41,999\"", "larger number, 41999"),
        ("sequence,at_least\np,72157623227190400", "rounded"),
        ("sequence,at_least,start\np,41,999", "below start"),
        ("sequence,at_least,cache\np,41,999", "two columns"),
        ("sequence,at_least\np,7\nTotal,7", "if it is a total"),
        ("sequence,at_least\np,7\n#q,8", "looks like an entry"),
        ("sequence|at_least\np|7\nq|8\n(1 row)", "counts 1 rows"),
        ("sequence,at_least\nNULL,7", "lost the name"),
        ("sequence_name,next_val\np,7", "allocationSize"),
        ("table_name,auto_increment\np,7", "stats_expiry"),
        ("biz_tag,max_id\np,9007199254740993", "JSON strings"),
        ("biz_tag,max_id,sequence\np,7,NULL", "lost the name"),
        ("My marks\nsequence,at_least\np,7", "above the header"),
    ] {
        let (_, warnings) = parse(Purpose::Marks, text).unwrap();
        assert!(warnings.concat().contains(warning), "{text}: {warnings:?}");
    }
    let clean = "sequence,at_least,start,cache\np,0,1,\nq,\"41\",,100\nr,72157623227190427,,";
    assert_eq!(parse(Purpose::Marks, clean).unwrap().1, [""; 0]);
}

/// Returns each entry as `name=mark`, followed by its start, increment and `max_value` if it has them.
pub(super) fn describe(marks: &[Mark]) -> String {
    let word = |mark: &Mark| {
        let sequence = &mark.sequence;
        let body = mark.body();
        let settings = [
            ('@', body.start),
            ('+', body.increment),
            ('<', body.max_value),
        ];
        let settings = settings.map(|(sign, value)| value.map(|value| format!("{sign}{value}")));
        let settings: String = settings.into_iter().flatten().collect();
        format!("{sequence}={}{settings}", body.at_least)
    };
    marks.iter().map(word).collect::<Vec<_>>().join(" ")
}

const PG_SEQUENCES: &str =
    "schemaname,sequencename,start_value,max_value,increment_by,cycle,last_value";

#[test]
fn exports_are_read_with_the_meaning_of_their_system_in_every_layout() {
    let pg_sequences = format!(
        "{PG_SEQUENCES}\npublic,Hilo,1,9223372036854775807,50,f,51\nnorth,bills,1,32767,2,f,32766"
    );
    for (csv, expected) in [
        (
            "biz_tag,max_id,step,description\n_order,1,100,NULL",
            "order=1",
        ),
        ("biz_tag,max_id,column\na,7,int", "a=7<2147483647"),
        ("biz_tag,max_id,sequence\na/b,7,a.b", "a.b=7"),
        (
            "biz_tag,max_id\na,72157623227190427",
            "a=72157623227190427<9223372036854775807",
        ),
        (
            "id,biz_type,max_id,step,delta,remainder\n1,odd,101,100,2,1\n2,even,101,100,2,0\n3,all,5,1,1,0",
            "odd=101@1+2 even=101@2+2 all=5",
        ),
        ("sequence_name,next_val\nparcels,150", "parcels=150"),
        (
            "sequence,increment,next_val\nparcels,50,101",
            "parcels=101@1+50",
        ),
        ("sequence,id,next_id,cache\nuser_seq,0,1,100", "user_seq=0"),
        (
            "TABLE_NAME,AUTO_INCREMENT\nview,NULL\nparcels,5002",
            "parcels=5001",
        ),
        (&pg_sequences, "Hilo=100@1+50 north.bills=32767@2+2<32767"),
    ] {
        let rows: Vec<Vec<&str>> = csv.lines().map(|row| row.split(',').collect()).collect();
        let boxed = rows
            .iter()
            .map(|row| format!("+--+\n| {} |\n", row.join(" | ")));
        let objects = rows[1..].iter().map(|row| {
            let members = rows[0]
                .iter()
                .zip(row)
                .map(|(key, value)| format!("{key:?}:{value:?}"));
            format!("{{{}}}\n", members.collect::<Vec<_>>().join(","))
        });
        let separated = [",", "\t", ";", " | ", "  "].map(|separator| csv.replace(',', separator));
        for text in separated
            .into_iter()
            .chain([boxed.collect(), objects.collect()])
        {
            let (marks, warnings) = parse(Purpose::Marks, &text).unwrap();

            assert_eq!(describe(&marks), expected, "{text}");
            assert!(!warnings.concat().contains("ignored"), "{warnings:?}");
        }
    }
}

#[test]
fn one_error_names_every_unusable_counter_that_is_not_skipped() {
    let text = format!(
        "{PG_SEQUENCES}\npublic,ok,1,99,1,f,7\npublic,down,1,99,-1,f,7\npublic,ring,1,99,1,t,7\n\
         public,restarted,1,99,1,f,"
    );
    let skip = ["public.down", "ring", "restarted"].map(str::to_owned);
    let mut list = List::new("f", Purpose::Marks, Vec::new());
    list.skip = &skip;

    let error = parse(Purpose::Marks, &text).unwrap_err();
    let (marks, _) = list.parse(&text).unwrap();

    for part in [
        "f:3: ",
        "\"down\", \"ring\"",
        "not readable: \"restarted\"",
        "--skip",
    ] {
        assert!(error.contains(part), "{error}");
    }
    assert_eq!(describe(&marks), "ok=7<99");
}

#[test]
fn keys_are_mapped_as_in_the_listeners() {
    let text = "sequence,at_least\n:1:orders,7\n{orders}:id,8";

    assert_eq!(entries(Purpose::Marks, text), "1:orders=7 orders:id=8");
}

#[test]
fn floors_need_no_header() {
    for text in [
        "photos,1234567\n\n albums , +41\r\n",
        "photos\t1,234,567\nalbums,41",
        "name,floor\nphotos,1234567\nalbums\t41",
        "# floors\nphotos=1234567\nalbums;41",
        " photos | 1234567\n albums |      41\n(2 rows)",
    ] {
        assert_eq!(entries(Purpose::Floors, text), BOTH, "{text}");
    }
    assert_eq!(entries(Purpose::Floors, "name,3"), "name=3");
    let (_, warnings) = parse(Purpose::Floors, "#photos=500\nalbums=41").unwrap();
    assert!(warnings.concat().contains("looks like an entry"));
    for text in [
        "",
        "photos\nalbums,41",
        "photos,many\nalbums,41",
        "name,3x\nalbums,41",
        "photos,41,999",
        "photos,,5",
        "photos 41 999",
        "photos=\"1,234",
        "| photos | 500 |\n| albums | 41",
        "photos=500\nsequence,at_least\nalbums,41",
        "photos 500\nsequence,at_least\nalbums,41",
        "sequence,increment\nphotos,1",
        "name,first,floor\nphotos,1,",
        "sequence,at_least,start\nphotos,41,999",
    ] {
        assert!(parse(Purpose::Floors, text).is_err(), "{text}");
    }
}

#[test]
fn entries_keep_their_line_settings_and_number_form() {
    let csv = "\nsequence,at_least,start,increment,column,cache,max_lease\r\n\r\n\
               \"s.\"\"P\"\"\",7,1,2,int2,0,5";
    let json = "[ {\n\"sequence\":\"a\",\n\"at_least\":1}\n,\n\n\
                {\"sequence\":\"b\",\"at_least\":\"2\"}]";

    let (csv, _) = parse(Purpose::Marks, csv).unwrap();
    let (json, _) = parse(Purpose::Marks, json).unwrap();

    assert_eq!(
        serde_json::to_string(&csv[0].body()).unwrap(),
        r#"{"sequence":"s.P","at_least":"7","start":"1","increment":"2","max_value":32767,"cache":"0","max_lease":"5"}"#
    );
    let found = [&csv[0], &json[0], &json[1]].map(|m| (m.location.line, m.number().form()));
    assert_eq!(
        found,
        [(4, IdForm::Text), (1, IdForm::Number), (6, IdForm::Text)]
    );
}

#[test]
fn entries_of_all_files_count_toward_the_limit() {
    let read = |marks, text: &str| {
        let mut list = List::new("f", Purpose::Marks, marks);
        list.entries_max = 3;
        list.parse(text).map(|(marks, _)| marks)
    };
    let two = "sequence,at_least\na,1\nb,2";

    let full = read(read(Vec::new(), two).unwrap(), "sequence,at_least\nc,3");
    let over = read(read(Vec::new(), two).unwrap(), two);

    assert_eq!(full.unwrap().len(), 3);
    let error = over.unwrap_err().to_string();
    assert!(error.starts_with("f:3: ") && error.contains("at most"));
}

#[test]
fn line_is_accepted_up_to_the_limit_and_rejected_past_it() {
    for (header, start, end) in [
        ("sequence,at_least,note\n", "p,1,", ""),
        ("", r#"{"sequence":"p","at_least":1,"note":""#, "\"}"),
    ] {
        let read = |bytes: usize| {
            let note = "x".repeat(bytes - start.len() - end.len());
            entries(Purpose::Marks, &format!("{header}{start}{note}{end}"))
        };

        assert_eq!(read(LINE_BYTES_MAX), "p=1");
        assert!(read(LINE_BYTES_MAX + 1).contains("limit of 64 KiB"));
    }
}

#[test]
fn errors_and_warnings_are_limited() {
    let list = |row: &str| format!("sequence;at_least\n{}", row.repeat(500));

    let error = parse(Purpose::Marks, &list("p;x\n")).unwrap_err();
    let (_, warnings) = parse(Purpose::Marks, &list("p;1.000\n")).unwrap();

    assert!(error.contains("(at least 100 invalid lines)"), "{error}");
    assert_eq!(warnings[20..], ["f: similar warnings not shown: 480"]);
}
