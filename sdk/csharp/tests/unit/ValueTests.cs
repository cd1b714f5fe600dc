using System.Reflection.Metadata;
using System.Reflection.PortableExecutable;

namespace Galoo.Tests;

internal static class ValueTests
{
    public static void ParsedJsonKeepsItsDigitsAndKinds()
    {
        const string Text = """{"a":[1,-9223372036854775808,9223372036854775808,1.0,0.10,1e999],"é\n":"🎮\"\\\u0000"}""";
        var value = Value.Parse(Text);
        Equal(value.ToJson(), Text);
        var areIntegers = value["a"].AsArray().Select(number => number.Kind == ValueKind.Integer);
        Sequence(areIntegers, true, true, false, false, false, false);
        Equal(value["a"][2].AsDecimal(), 9223372036854775808m);
        Equal(Value.Parse(" [ \"\\ud83c\\udfae\\/\\b\" , { } ] "), Value.Array("🎮/\b", Value.Object()));
    }

    public static void InvalidJsonIsRefused()
    {
        string[] texts = ["", "{", "[1,]", "{\"a\"}", "{a:1}", "01", "1.", "-", "1e", "+1", "tru", "nul", "1 2", "\"a"];
        foreach (var text in texts.Concat(["\"\n\"", "\"\\x\"", "\"\\u12\"", "\"\\", new string('[', 100_000)]))
        {
            Contains(Throws<FormatException>(() => Value.Parse(text)).Message, "invalid JSON at offset");
        }
    }

    public static void EveryFloatSurvivesJsonAsAFloat()
    {
        var rng = new Random(1);
        var numbers = Enumerable.Range(0, 20_000).Select(_ => BitConverter.Int64BitsToDouble(rng.NextInt64() << 1));
        foreach (var number in numbers.Where(double.IsFinite).Concat([1, -0.0, 1e15, 1e22, 5e-324, double.MaxValue]))
        {
            var parsed = Value.Parse(((Value)number).ToJson());
            Equal((parsed.Kind, BitConverter.DoubleToInt64Bits(parsed.AsDouble())),
                (ValueKind.Float, BitConverter.DoubleToInt64Bits(number)));
        }
    }

    public static void ConversionsNeverRoundSilently()
    {
        Equal(Value.Array((byte)1, (short)-2, 3u, 9007199254740993ul, 0.1f).ToJson(), "[1,-2,3,9007199254740993,0.1]");
        Throws<InvalidCastException>(() => ((Value)1.0).AsLong());
        True((Value)1 != 1.0 && (Value)double.NaN == double.NaN && Value.Object(("a", 1)) != Value.Object(("a", 2)));
    }

    public static void ValuesThatJsonWouldChangeAreRefused()
    {
        foreach (var value in new Value[] { double.NaN, new byte[1], "a\ud800", "\udc00a" })
        {
            Equal(Throws<GalooException>(() => Wire.Encode(Value.Array(value, 1)).ToJson()).Code, "invalid_argument");
        }
        var deep = Enumerable.Range(0, 100_000).Aggregate(Value.Null, (inner, _) => Value.Array(inner, 1));
        Contains(Throws<GalooException>(() => deep.ToJson()).Message, "levels");
    }

    public static void CollectionsAreCopied()
    {
        byte[] bytes = [1];
        var members = new Dictionary<string, Value> { ["a"] = bytes };
        Value value = members;
        bytes[0] = 2;
        members.Clear();
        Sequence(value["a"].AsBytes().ToArray(), (byte)1);
    }

    /// <summary>IL2CPP cannot generate code, and strips the members that only reflection reaches.</summary>
    public static void TheLibraryUsesNoReflectionAndNoOtherAssembly()
    {
        using var file = new PEReader(File.OpenRead(typeof(Value).Assembly.Location));
        var metadata = file.GetMetadataReader();
        var assemblies = metadata.AssemblyReferences.Select(metadata.GetAssemblyReference);
        Sequence(assemblies.Select(assembly => metadata.GetString(assembly.Name)), "netstandard");

        string[] forbidden = ["System.Reflection", "System.Linq.Expressions", "System.Activator", "System.Type"];
        var types = metadata.TypeReferences.Select(metadata.GetTypeReference)
            .Select(type => $"{metadata.GetString(type.Namespace)}.{metadata.GetString(type.Name)}")
            .Where(name => !name.EndsWith("Attribute", StringComparison.Ordinal) && forbidden.Any(name.StartsWith));
        // The attributes of the compiler's state machines name a type, but no code calls a member of it.
        Sequence(types, "System.Type");
        var parents = metadata.MemberReferences.Select(member => metadata.GetMemberReference(member).Parent)
            .Where(parent => parent.Kind == HandleKind.TypeReference)
            .Select(parent => metadata.GetString(metadata.GetTypeReference((TypeReferenceHandle)parent).Name));
        True(!parents.Contains("Type"));
    }
}
