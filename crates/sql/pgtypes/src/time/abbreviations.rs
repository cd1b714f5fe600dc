//! The time zone abbreviations that PostgreSQL accepts by default.

use chrono_tz::Tz;

/// Abbreviations with a fixed offset, in minutes east of UTC.
const FIXED: &[(i32, &str)] = &[
    (-600, "HST TAHT"),
    (-570, "MART"),
    (-540, "AKST GAMT"),
    (-480, "AKDT PST"),
    (-420, "MST PDT"),
    (-360, "CST GALT MDT"),
    (-300, "ACT CDT COT EST PET"),
    (-240, "AMT AST BOT EDT"),
    (-210, "NFT NST"),
    (-180, "ADT BRA BRT CLST GFT PMST PYST UYT WGT"),
    (-150, "NDT"),
    (-120, "BRST FNT PMDT UYST WGST"),
    (-60, "AZOT EGT FNST"),
    (0, "AZOST EGST GMT UCT UT UTC WET Z ZULU"),
    (60, "BST CET MET MEZ WAT WETDST"),
    (120, "BDST CEST CETDST EET IST MEST MESZ METDST SAST"),
    (180, "EAT EEST EETDST FET IDT"),
    (210, "IRT"),
    (240, "MSD MUT RET SCT"),
    (270, "AFT"),
    (300, "MUST MVT PKT TFT TJT UZT"),
    (345, "NPT"),
    (360, "ALMT BDT BTT KGST PKST UZST XJT YEKST"),
    (390, "MMT"),
    (420, "ALMST CXT ICT WAST"),
    (480, "AWST BNT BORT CCT HKT MYT PHT WADT"),
    (525, "ACWST"),
    (540, "AWSST JAYT JST KST PWT ULAST WDT"),
    (570, "ACST CAST"),
    (600, "AEST CHUT DDUT KDT LIGT MPT PGT TRUT YAPT"),
    (630, "ACDT ACSST CADT LHST SADT"),
    (660, "AEDT AESST PONT VUT"),
    (720, "FJT GILT MHT NZST NZT TVT WAKT WFT"),
    (765, "CHAST"),
    (780, "FJST NZDT TOT"),
    (825, "CHADT"),
];

/// Abbreviations whose offset has changed, with the zone that records their history.
const HISTORICAL: &[(Tz, &str)] = &[
    (Tz::America__Argentina__Buenos_Aires, "ARST ART"),
    (Tz::America__Asuncion, "PYT"),
    (Tz::America__Caracas, "VET"),
    (Tz::America__Guyana, "GYT"),
    (Tz::America__Santiago, "CLT"),
    (Tz::Antarctica__Davis, "DAVT"),
    (Tz::Antarctica__Mawson, "MAWT"),
    (Tz::Asia__Anadyr, "ANAST ANAT"),
    (Tz::Asia__Ashgabat, "TMT"),
    (Tz::Asia__Baku, "AZST AZT"),
    (Tz::Asia__Bishkek, "KGT"),
    (Tz::Asia__Colombo, "LKT"),
    (Tz::Asia__Irkutsk, "IRKST IRKT"),
    (Tz::Asia__Kamchatka, "PETST PETT"),
    (Tz::Asia__Krasnoyarsk, "KRAST KRAT"),
    (Tz::Asia__Magadan, "MAGST MAGT"),
    (Tz::Asia__Novosibirsk, "NOVST NOVT"),
    (Tz::Asia__Omsk, "OMSST OMST"),
    (Tz::Asia__Singapore, "SGT"),
    (Tz::Asia__Tbilisi, "GEST GET"),
    (Tz::Asia__Ulaanbaatar, "ULAT"),
    (Tz::Asia__Vladivostok, "VLAST VLAT"),
    (Tz::Asia__Yakutsk, "YAKST YAKT"),
    (Tz::Asia__Yekaterinburg, "YEKT"),
    (Tz::Asia__Yerevan, "AMST"),
    (Tz::Atlantic__Stanley, "FKST FKT"),
    (Tz::Australia__Lord_Howe, "LHDT"),
    (Tz::Europe__Moscow, "MSK"),
    (Tz::Europe__Volgograd, "VOLT"),
    (Tz::Indian__Chagos, "IOT"),
    (Tz::Pacific__Easter, "EASST EAST"),
    (Tz::Pacific__Fakaofo, "TKT"),
    (Tz::Pacific__Kiritimati, "LINT"),
    (Tz::Pacific__Kosrae, "KOST"),
    (Tz::Pacific__Niue, "NUT"),
    (Tz::Pacific__Rarotonga, "CKT"),
];

fn find<T: Copy>(table: &[(T, &str)], name: &str) -> Option<T> {
    table.iter().find(|(_, names)| names.split(' ').any(|candidate| candidate == name)).map(|(meaning, _)| *meaning)
}

/// Returns the offset, in seconds east of UTC, of an upper-case abbreviation that always had the same meaning.
pub(crate) fn fixed_offset(name: &str) -> Option<i32> {
    find(FIXED, name).map(|minutes| minutes * 60)
}

/// Returns the zone of an upper-case abbreviation whose offset has changed.
pub(crate) fn historical_zone(name: &str) -> Option<Tz> {
    find(HISTORICAL, name)
}
