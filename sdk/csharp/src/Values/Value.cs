using System.Globalization;

namespace Galoo;

/// <summary>The type of a <see cref="Value"/>.</summary>
public enum ValueKind
{
    /// <summary>Null, which is also the default value.</summary>
    Null,
    /// <summary>True or false.</summary>
    Boolean,
    /// <summary>A signed integer of 64 bits.</summary>
    Integer,
    /// <summary>Any other number. The float 1.0 differs from the integer 1.</summary>
    Float,
    /// <summary>Unicode text.</summary>
    String,
    /// <summary>Bytes. JSON arrays, JSON objects and event properties cannot contain them.</summary>
    Bytes,
    /// <summary>A JSON array.</summary>
    Array,
    /// <summary>A JSON object.</summary>
    Object,
}

/// <summary>The immutable value of a cell, an event property, a SQL parameter or a SQL result.</summary>
/// <remarks>
/// Native values convert to it implicitly, and collections are copied. An accessor such as <see cref="AsLong"/> throws
/// <see cref="InvalidCastException"/> for another kind.
/// </remarks>
public readonly struct Value : IEquatable<Value>
{
    /// <summary>Marks a <c>float</c>, whose decimal digits are computed only when it is read.</summary>
    private static readonly object SinglePrecision = new();

    // The string, bytes or collection. A parsed float has its source text here, so that no digit is lost.
    private readonly object? _reference;
    private readonly long _bits;

    private Value(ValueKind kind, long bits = 0, object? reference = null)
    {
        Kind = kind;
        _bits = bits;
        _reference = reference;
    }

    /// <summary>The null value.</summary>
    public static Value Null => default;

    /// <summary>The value's type.</summary>
    public ValueKind Kind { get; }

    /// <summary>Whether this is the null value.</summary>
    public bool IsNull => Kind == ValueKind.Null;

    internal string? FloatText => Kind == ValueKind.Float ? _reference as string : null;

    internal bool IsFinite => double.IsFinite(BitConverter.Int64BitsToDouble(Require(ValueKind.Float)._bits));

    /// <summary>Returns a member of an object, or <see cref="Null"/> if it is absent.</summary>
    public Value this[string name] => AsObject().TryGetValue(name, out var member) ? member : Null;

    /// <summary>Returns an element of an array.</summary>
    public Value this[int index] => AsArray()[index];

    /// <summary>Returns a JSON array.</summary>
    public static Value Array(params Value[] elements) => WrapArray([.. elements]);

    /// <summary>Returns a JSON array.</summary>
    public static Value Array(IEnumerable<Value> elements) => WrapArray([.. elements]);

    /// <summary>Returns a JSON object, as in <c>Value.Object(("level", 3), ("boss", "ogre"))</c>.</summary>
    public static Value Object(params (string Name, Value Value)[] members) =>
        WrapObject(members.ToDictionary(member => member.Name, member => member.Value));

    /// <summary>Returns a JSON object.</summary>
    public static Value Object(IEnumerable<KeyValuePair<string, Value>> members) =>
        WrapObject(members.ToDictionary(member => member.Key, member => member.Value));

    /// <summary>Parses JSON text, such as that of your own serializer.</summary>
    /// <exception cref="FormatException">The text is not JSON, or is nested more than 512 levels deep.</exception>
    public static Value Parse(string json) => JsonParser.Parse(json);

    internal static Value WrapArray(Value[] elements) => new(ValueKind.Array, 0, elements);

    internal static Value WrapObject(Dictionary<string, Value> members) => new(ValueKind.Object, 0, members);

    internal static Value WrapFloat(double number, string? text) =>
        new(ValueKind.Float, BitConverter.DoubleToInt64Bits(number), text);

    /// <summary>Converts a boolean.</summary>
    public static implicit operator Value(bool value) => new(ValueKind.Boolean, value ? 1 : 0);

    /// <summary>Converts an integer.</summary>
    public static implicit operator Value(long value) => new(ValueKind.Integer, value);

    /// <summary>Converts an integer.</summary>
    public static implicit operator Value(int value) => (long)value;

    /// <summary>Converts an integer.</summary>
    public static implicit operator Value(uint value) => (long)value;

    /// <summary>Converts an integer.</summary>
    public static implicit operator Value(ushort value) => (long)value;

    /// <summary>Converts an integer.</summary>
    public static implicit operator Value(byte value) => (long)value;

    /// <summary>Converts an integer, which the compiler would otherwise round to a float.</summary>
    /// <remarks>
    /// Above <see cref="long.MaxValue"/>, it is a float that keeps all digits. An event stores it, and a cell refuses
    /// it.
    /// </remarks>
    public static implicit operator Value(ulong value) =>
        value <= long.MaxValue ? (long)value : WrapFloat(value, value.ToString(CultureInfo.InvariantCulture));

    /// <summary>Converts a decimal to a float that keeps its digits.</summary>
    public static implicit operator Value(decimal value)
    {
        var digits = value.ToString(CultureInfo.InvariantCulture);
        // Without a fraction, the server would store an integer.
        var text = digits.Contains('.') ? digits : digits + ".0";
        return WrapFloat(double.Parse(text, CultureInfo.InvariantCulture), text);
    }

    /// <summary>Converts a member of an enumeration to its name.</summary>
    public static implicit operator Value(Enum? value) => value?.ToString();

    /// <summary>Converts a GUID to lower-case text with hyphens.</summary>
    public static implicit operator Value(Guid value) => value.ToString();

    /// <summary>Converts a time to ISO 8601 text in UTC. A time of an unspecified kind is taken as UTC.</summary>
    public static implicit operator Value(DateTime value) => new DateTimeOffset(
        value.Kind == DateTimeKind.Local ? value.ToUniversalTime().Ticks : value.Ticks, TimeSpan.Zero);

    /// <summary>Converts a float.</summary>
    public static implicit operator Value(double value) => WrapFloat(value, null);

    /// <summary>Converts a float by its decimal digits, so that 0.1f becomes 0.1 and not 0.10000000149.</summary>
    public static implicit operator Value(float value) =>
        new(ValueKind.Float, BitConverter.DoubleToInt64Bits(value), SinglePrecision);

    /// <summary>Converts a string.</summary>
    public static implicit operator Value(string? value) => value is null ? Null : new(ValueKind.String, 0, value);

    /// <summary>Converts a time to ISO 8601 text in UTC, which SQL accepts as a timestamp.</summary>
    public static implicit operator Value(DateTimeOffset value) =>
        value.UtcDateTime.ToString("yyyy-MM-dd'T'HH:mm:ss.ffffff'Z'", CultureInfo.InvariantCulture);

    /// <summary>Copies bytes.</summary>
    public static implicit operator Value(byte[]? value) =>
        value is null ? Null : new(ValueKind.Bytes, 0, value.Clone());

    /// <summary>Copies a JSON array.</summary>
    public static implicit operator Value(Value[]? value) => value is null ? Null : Array(value);

    /// <summary>Copies a JSON object.</summary>
    public static implicit operator Value(Dictionary<string, Value>? value) => value is null ? Null : Object(value);

    // Without annotations, dictionaries of `object` and of `object?` both convert without a warning.
#nullable disable annotations
    /// <summary>Copies a JSON object whose members have any type.</summary>
    /// <remarks>
    /// Dictionaries and other collections are copied too. An object of a type without a conversion becomes its text,
    /// and a collection within itself becomes null.
    /// </remarks>
    public static implicit operator Value(Dictionary<string, object> value) => Boxed.ToValue(value, []);
#nullable restore annotations

    /// <summary>Compares kinds and contents.</summary>
    public static bool operator ==(Value left, Value right) => left.Equals(right);

    /// <summary>Compares kinds and contents.</summary>
    public static bool operator !=(Value left, Value right) => !left.Equals(right);

    /// <summary>Returns a boolean.</summary>
    public bool AsBool() => Require(ValueKind.Boolean)._bits != 0;

    /// <summary>Returns an integer.</summary>
    public long AsLong() => Require(ValueKind.Integer)._bits;

    /// <summary>Returns a float, or the nearest float to an integer.</summary>
    public double AsDouble()
    {
        if (Kind == ValueKind.Integer) return _bits;
        var number = BitConverter.Int64BitsToDouble(Require(ValueKind.Float)._bits);
        if (_reference != SinglePrecision || !IsFinite) return number;
        return double.Parse(((float)number).ToString("R", CultureInfo.InvariantCulture), CultureInfo.InvariantCulture);
    }

    /// <summary>Returns a number with up to 28 of its digits, such as a SQL <c>numeric</c>.</summary>
    /// <exception cref="OverflowException">It is not finite, or is too large.</exception>
    public decimal AsDecimal() => double.IsFinite(AsDouble())
        ? decimal.Parse(ToJson(), NumberStyles.Float, CultureInfo.InvariantCulture)
        : throw new OverflowException($"{this} is not a decimal");

    /// <summary>Returns a string.</summary>
    public string AsString() => (string)Require(ValueKind.String)._reference!;

    /// <summary>Parses a string as a time, such as a SQL timestamp. Without an offset, it is in UTC.</summary>
    public DateTimeOffset AsDateTimeOffset() =>
        DateTimeOffset.Parse(AsString(), CultureInfo.InvariantCulture, DateTimeStyles.AssumeUniversal);

    /// <summary>Returns bytes.</summary>
    public ReadOnlyMemory<byte> AsBytes() => (byte[])Require(ValueKind.Bytes)._reference!;

    /// <summary>Returns the elements of an array.</summary>
    public IReadOnlyList<Value> AsArray() => (Value[])Require(ValueKind.Array)._reference!;

    /// <summary>Returns the members of an object.</summary>
    public IReadOnlyDictionary<string, Value> AsObject() =>
        (Dictionary<string, Value>)Require(ValueKind.Object)._reference!;

    /// <summary>Returns the value as JSON text.</summary>
    /// <exception cref="GalooException">It contains bytes, a float that is not finite, or invalid UTF-16.</exception>
    public string ToJson() => JsonWriter.Text(this, isStrict: true);

    /// <summary>Returns a string itself, and any other value in the notation of JSON.</summary>
    public override string ToString() =>
        Kind == ValueKind.String ? AsString() : JsonWriter.Text(this, isStrict: false);

    /// <summary>Compares kinds and contents. NaN equals itself, and the order of members does not matter.</summary>
    public bool Equals(Value other) => Kind == other.Kind && Kind switch
    {
        ValueKind.Float => AsDouble().Equals(other.AsDouble()),
        ValueKind.String => AsString() == other.AsString(),
        ValueKind.Bytes => AsBytes().Span.SequenceEqual(other.AsBytes().Span),
        ValueKind.Array => AsArray().SequenceEqual(other.AsArray()),
        ValueKind.Object => AsObject().Count == other.AsObject().Count
            && AsObject().All(member => other.AsObject().TryGetValue(member.Key, out var same) && same == member.Value),
        _ => _bits == other._bits,
    };

    /// <inheritdoc/>
    public override bool Equals(object? obj) => obj is Value other && Equals(other);

    /// <inheritdoc/>
    public override int GetHashCode() => Kind switch
    {
        ValueKind.Float => AsDouble().GetHashCode(),
        ValueKind.String => AsString().GetHashCode(),
        ValueKind.Bytes => AsBytes().Length,
        ValueKind.Array => AsArray().Count,
        ValueKind.Object => AsObject().Count,
        _ => _bits.GetHashCode(),
    };

    private Value Require(ValueKind kind) =>
        Kind == kind ? this : throw new InvalidCastException($"the value is of the kind {Kind}, not {kind}");
}
