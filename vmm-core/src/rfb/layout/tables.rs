//! The characters that the standard layouts of XKB and Windows have on the same keys.

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Table {
    pub(super) name: &'static str,
    /// One word for each key, in the order of [`codes`]. A word has the key's characters alone, with
    /// Shift, with AltGr, and with both.
    pub(super) keys: &'static str,
    /// The characters of `keys` that are dead keys.
    pub(super) dead: &'static str,
    /// Those that are dead keys only on Windows.
    pub(super) dead_on_windows: &'static str,
    /// Those that Windows lacks.
    pub(super) not_on_windows: &'static str,
}

/// The four rows. The key of ISO keyboards beside the left Shift comes last.
pub(super) fn codes() -> impl Iterator<Item = u8> {
    [0x29..=0x29, 0x02..=0x0d, 0x10..=0x1b, 0x1e..=0x28, 0x2b..=0x35, 0x56..=0x56]
        .into_iter()
        .flatten()
}

/// A dead key, the characters that can follow it, and the results.
pub(super) const ACCENTS: [(char, &str, &str); 5] = [
    ('´', "aeiouyAEIOUY", "áéíóúýÁÉÍÓÚÝ"),
    ('`', " aeiouAEIOU", "`àèìòùÀÈÌÒÙ"),
    ('^', " aeiouAEIOU", "^âêîôûÂÊÎÔÛ"),
    ('¨', "aeiouyAEIOU", "äëïöüÿÄËÏÖÜ"),
    ('~', " anoANO", "~ãñõÃÑÕ"),
];

const ALL_DEAD: &str = "´`^¨~";

const fn table(name: &'static str, dead: &'static str, keys: &'static str) -> Table {
    Table { name, keys, dead, dead_on_windows: "", not_on_windows: "" }
}

pub(super) const US: Table = table("us", "", AMERICAN);

pub(super) static TABLES: [Table; 16] = [
    US,
    table("gb", "", BRITISH),
    table("de", "´`^", GERMAN),
    table("de-ch", ALL_DEAD, SWISS_GERMAN),
    Table { dead_on_windows: "`~", ..table("fr", "^¨", FRENCH) },
    table("fr-ch", ALL_DEAD, SWISS_FRENCH),
    table("be", ALL_DEAD, BELGIAN),
    Table { dead_on_windows: "~", ..table("es", "´`^¨", SPANISH) },
    Table { not_on_windows: "`~", ..table("it", "", ITALIAN) },
    table("pt", ALL_DEAD, PORTUGUESE),
    table("br", ALL_DEAD, BRAZILIAN),
    table("se", ALL_DEAD, SWEDISH),
    table("no", ALL_DEAD, NORWEGIAN),
    table("dk", ALL_DEAD, DANISH),
    table("fi", ALL_DEAD, SWEDISH),
    Table { dead_on_windows: "~", ..table("pl", "", POLISH) },
];

const AMERICAN: &str = r#"`~ 1! 2@ 3# 4$ 5% 6^ 7& 8* 9( 0) -_ =+
    qQ wW eE rR tT yY uU iI oO pP [{ ]}
    aA sS dD fF gG hH jJ kK lL ;: '" \|
    zZ xX cC vV bB nN mM ,< .> /?"#;

const BRITISH: &str = r#"`¬ 1! 2" 3£ 4$€ 5% 6^ 7& 8* 9( 0) -_ =+
    qQ wW eE rR tT yY uU iI oO pP [{ ]}
    aA sS dD fF gG hH jJ kK lL ;: '@ #~
    zZ xX cC vV bB nN mM ,< .> /? \|"#;

const GERMAN: &str = r#"^° 1! 2"² 3§³ 4$ 5% 6& 7/{ 8([ 9)] 0=} ß?\ ´`
    qQ@ wW eE€ rR tT zZ uU iI oO pP üÜ +*~
    aA sS dD fF gG hH jJ kK lL öÖ äÄ #'
    yY xX cC vV bB nN mMµ ,; .: -_ <>|"#;

const SWISS_GERMAN: &str = r#"§° 1+ 2"@ 3*# 4ç 5% 6&¬ 7/| 8(¢ 9) 0= '?´ ^`~
    qQ wW eE€ rR tT zZ uU iI oO pP üè[ ¨!]
    aA sS dD fF gG hH jJ kK lL öé äà{ $£}
    yY xX cC vV bB nN mM ,; .: -_ <>\"#;

const SWISS_FRENCH: &str = r#"§° 1+ 2"@ 3*# 4ç 5% 6&¬ 7/| 8(¢ 9) 0= '?´ ^`~
    qQ wW eE€ rR tT zZ uU iI oO pP èü[ ¨!]
    aA sS dD fF gG hH jJ kK lL éö àä{ $£}
    yY xX cC vV bB nN mM ,; .: -_ <>\"#;

const FRENCH: &str = r#"² &1 é2~ "3# '4{ (5[ -6| è7` _8\ ç9 à0@ )°] =+}
    aA zZ eE€ rR tT yY uU iI oO pP ^¨ $£¤
    qQ sS dD fF gG hH jJ kK lL mM ù% *µ
    wW xX cC vV bB nN ,? ;. :/ !§ <>"#;

const BELGIAN: &str = r#"²³ &1| é2@ "3# '4 (5 §6 è7 !8 ç9{ à0} )° -_
    aA zZ eE€ rR tT yY uU iI oO pP ^¨[ $*]
    qQ sS dD fF gG hH jJ kK lL mM ù%´ µ£`
    wW xX cC vV bB nN ,? ;. :/ =+~ <>\"#;

const SPANISH: &str = r#"ºª\ 1!| 2"@ 3·# 4$~ 5% 6&¬ 7/ 8( 9) 0= '? ¡¿
    qQ wW eE€ rR tT yY uU iI oO pP `^[ +*]
    aA sS dD fF gG hH jJ kK lL ñÑ ´¨{ çÇ}
    zZ xX cC vV bB nN mM ,; .: -_ <>"#;

const ITALIAN: &str = r#"\| 1! 2" 3£ 4$ 5% 6& 7/ 8( 9) 0= '?` ì^~
    qQ wW eE€ rR tT yY uU iI oO pP èé[{ +*]}
    aA sS dD fF gG hH jJ kK lL òç@ à°# ù§
    zZ xX cC vV bB nN mM ,; .: -_ <>"#;

const PORTUGUESE: &str = r#"\| 1! 2"@ 3#£ 4$§ 5% 6& 7/{ 8([ 9)] 0=} '? «»
    qQ wW eE€ rR tT yY uU iI oO pP +*¨ ´`
    aA sS dD fF gG hH jJ kK lL çÇ ºª ~^
    zZ xX cC vV bB nN mM ,; .: -_ <>"#;

const BRAZILIAN: &str = r#"'" 1!¹ 2@² 3#³ 4$£ 5%¢ 6¨¬ 7& 8* 9( 0) -_ =+§
    qQ/ wW? eE° rR tT yY uU iI oO pP ´` [{ª
    aA sS dD fF gG hH jJ kK lL çÇ ~^ ]}º
    zZ xX cC vV bB nN mM ,< .> ;: \|"#;

const SWEDISH: &str = r#"§½ 1! 2"@ 3#£ 4¤$ 5% 6& 7/{ 8([ 9)] 0=} +?\ ´`
    qQ wW eE€ rR tT yY uU iI oO pP åÅ ¨^~
    aA sS dD fF gG hH jJ kK lL öÖ äÄ '*
    zZ xX cC vV bB nN mMµ ,; .: -_ <>|"#;

const NORWEGIAN: &str = r#"|§ 1! 2"@ 3#£ 4¤$ 5% 6& 7/{ 8([ 9)] 0=} +? \`´
    qQ wW eE€ rR tT yY uU iI oO pP åÅ ¨^~
    aA sS dD fF gG hH jJ kK lL øØ æÆ '*
    zZ xX cC vV bB nN mMµ ,; .: -_ <>"#;

const DANISH: &str = r#"½§ 1! 2"@ 3#£ 4¤$ 5% 6& 7/{ 8([ 9)] 0=} +? ´`|
    qQ wW eE€ rR tT yY uU iI oO pP åÅ ¨^~
    aA sS dD fF gG hH jJ kK lL æÆ øØ '*
    zZ xX cC vV bB nN mMµ ,; .: -_ <>\"#;

const POLISH: &str = r#"`~ 1! 2@ 3# 4$ 5% 6^ 7& 8* 9( 0) -_ =+
    qQ wW eEęĘ rR tT yY uU iI oOóÓ pP [{ ]}
    aAąĄ sSśŚ dD fF gG hH jJ kK lLłŁ ;: '" \|
    zZżŻ xXźŹ cCćĆ vV bB nNńŃ mM ,< .> /?"#;
