import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.HexFormat;
import java.util.List;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.regex.PatternSyntaxException;

/**
 * Applies patterns as the Kinesis Agent does. Each line of the input has a pattern and texts. Each line of the output has "invalid",
 * or for each text whether its start matches, and its groups if all of it does. Strings are in hex.
 */
public class Oracle {
    public static void main(String[] arguments) throws Exception {
        List<String> results = new ArrayList<>();
        new BufferedReader(new InputStreamReader(System.in)).lines().forEach(line -> results.add(apply(line.split(" ", -1))));
        System.out.println(String.join("\n", results));
    }

    static String apply(String[] words) {
        Pattern pattern;
        try {
            pattern = Pattern.compile(decode(words[0]));
        } catch (PatternSyntaxException error) {
            return "invalid";
        }
        List<String> results = new ArrayList<>();
        for (int word = 1; word < words.length; word++) {
            String text = decode(words[word]);
            StringBuilder result = new StringBuilder().append(pattern.matcher(text).lookingAt()).append('/');
            Matcher whole = pattern.matcher(text);
            int groups = whole.matches() ? whole.groupCount() : -1;
            for (int group = 0; group <= groups; group++) {
                String value = whole.group(group);
                result.append(value == null ? "null" : HexFormat.of().formatHex(value.getBytes(StandardCharsets.UTF_8))).append(',');
            }
            results.add(result.toString());
        }
        return String.join(" ", results);
    }

    static String decode(String hex) {
        return new String(HexFormat.of().parseHex(hex), StandardCharsets.UTF_8);
    }
}
