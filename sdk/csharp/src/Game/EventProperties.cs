using System.Text;

namespace Galoo;

/// <summary>The game's properties of one event. They are validated when it is recorded, and encoded later.</summary>
internal readonly struct EventProperties
{
    private const int BytesMax = 16 << 10;
    // With these limits, the JSON is below `BytesMax` even if every character needs an escape of six bytes.
    private const int SimplePropertiesMax = 32;
    private const int SimpleCharactersMax = 2000;

    private static readonly string[] AutomaticNames = ["session_id", "platform", "build", "locale"];

    private readonly (string Name, Value Value)[]? _properties;

    /// <summary>Copies the properties. Throws unless they can be encoded within the limit.</summary>
    public EventProperties(ReadOnlySpan<(string Name, Value Value)> properties)
    {
        _properties = properties.ToArray();
        // Encoding costs several times as much as the rest of a call, so only unusual events are encoded twice.
        if (IsSimple(_properties)) return;

        // One division by zero must not lose the event's other properties, such as a price.
        for (var index = 0; index < _properties.Length; index++)
        {
            var (name, value) = _properties[index];
            var isChanged = false;
            _properties[index].Value = WithoutNonFinite(value, 0, ref isChanged);
            if (isChanged) NonFiniteName ??= name;
        }
        Validate(_properties);
    }

    /// <summary>The first property in which null has replaced NaN or an infinity.</summary>
    public string? NonFiniteName { get; }

    /// <summary>Writes the object, with those automatic properties that the game has not passed.</summary>
    public void Write(StringBuilder output, string sessionId, GameClientOptions options)
    {
        var writer = new JsonWriter(output);
        var own = _properties ?? [];
        string[] automatic = [sessionId, options.Platform!, options.Build!, options.Locale!];
        var separator = '{';
        void WriteMember(string name, Value value)
        {
            output.Append(separator);
            writer.WriteString(name);
            output.Append(':');
            writer.Write(value);
            separator = ',';
        }

        foreach (var (name, value) in own) WriteMember(name, value);
        for (var index = 0; index < automatic.Length; index++)
        {
            if (!Contains(own, own.Length, AutomaticNames[index])) WriteMember(AutomaticNames[index], automatic[index]);
        }
        output.Append('}');
    }

    /// <summary>Returns true only for properties that <see cref="Validate"/> would accept.</summary>
    private static bool IsSimple((string Name, Value Value)[] properties)
    {
        if (properties.Length > SimplePropertiesMax) return false;
        var characters = 0;
        bool IsSimpleText(string? text) =>
            text is not null && (characters += text.Length) <= SimpleCharactersMax && !JsonWriter.HasSurrogate(text);

        for (var index = 0; index < properties.Length; index++)
        {
            var (name, value) = properties[index];
            var isSimple = value.Kind switch
            {
                ValueKind.Null or ValueKind.Boolean or ValueKind.Integer => true,
                ValueKind.Float => value.IsFinite && value.FloatText is null,
                ValueKind.String => IsSimpleText(value.AsString()),
                _ => false,
            };
            if (!isSimple || !IsSimpleText(name) || Contains(properties, index, name)) return false;
        }
        return true;
    }

    private static Value WithoutNonFinite(Value value, int depth, ref bool isChanged)
    {
        switch (value.Kind)
        {
            case ValueKind.Float when !value.IsFinite && value.FloatText is null:
                isChanged = true;
                return Value.Null;
            case ValueKind.Array when depth < JsonParser.DepthMax:
                var elements = new List<Value>();
                foreach (var item in value.AsArray()) elements.Add(WithoutNonFinite(item, depth + 1, ref isChanged));
                return Value.Array(elements);
            case ValueKind.Object when depth < JsonParser.DepthMax:
                var members = new Dictionary<string, Value>();
                foreach (var (name, member) in value.AsObject())
                {
                    members[name] = WithoutNonFinite(member, depth + 1, ref isChanged);
                }
                return Value.WrapObject(members);
            default:
                return value;
        }
    }

    private static void Validate((string Name, Value Value)[] properties)
    {
        var members = new Dictionary<string, Value>();
        foreach (var (name, value) in properties)
        {
            if (name is null || !members.TryAdd(name, value))
            {
                throw new GalooException($"the property \"{name}\" is null or repeated");
            }
        }
        if (Encoding.UTF8.GetByteCount(Value.WrapObject(members).ToJson()) > BytesMax)
        {
            throw new GalooException($"the properties of an event exceed {BytesMax} bytes of JSON");
        }
    }

    private static bool Contains((string Name, Value Value)[] properties, int count, string name)
    {
        for (var index = 0; index < count; index++)
        {
            if (properties[index].Name == name) return true;
        }
        return false;
    }
}
